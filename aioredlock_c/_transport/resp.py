"""A connection that stands, and what goes over it: questions of ours, and what a session writes, read again as commands
that a client can send."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from .._core import _scripts

Address = tuple[str, int]
MOST = 65536  # bytes of a string in an answer, or parts of one

# For an empty key: can a script do what renews and releases locks? Redis 6 may refuse to write after PTTL.
CAN_RENEW = "redis.call('DEL', KEYS[1])\nredis.call('PEXPIRE', KEYS[1], redis.call('PTTL', KEYS[1]))\n"
PROBE = ("EVAL", CAN_RENEW.encode(), b"1", b"redisson::arl-queue:0", b"")
_RELEASE = _scripts()["RELEASE"][0].encode()
_TEXTS = {digest.encode(): text.encode() for text, digest in _scripts().values()}


class Link(NamedTuple):
    """A connection that stands: logged in, in RESP2, with nothing unread.

    write: what sessions write with.
    reader, writer: streams of asyncio; None: a relay has none. The writer would close the transport if it were
        collected.
    address: of the server.
    channel: the number of the channel that it listens to, for the queue; 0: none.
    """

    transport: asyncio.Transport
    write: Callable[[bytes], object]
    reader: Any = None
    writer: Any = None
    address: Address | None = None
    channel: int = 0


class Refusal(str):
    """The text of an error that a server has answered."""


async def ask(link: Link, commands: Iterable[Iterable[Any]], silence: float) -> list[Any]:
    """One answer for each command; they are sent at once.

    silence: seconds that each answer may take. Where none comes there is an exception in its place that says why.
    """
    sent = [packed(*command) for command in commands]
    answers: list[Any] = []
    try:
        link.writer.write(b"".join(sent))
        while len(answers) < len(sent):
            answers.append(await asyncio.wait_for(_answer(link.reader), silence))
    except (asyncio.TimeoutError, EOFError, OSError, RuntimeError, ValueError) as error:
        answers += [error] * (len(sent) - len(answers))
    return answers


def packed(*words: Any) -> bytes:
    """A command as servers read it."""
    parts = [
        word if isinstance(word, bytes) else str(word).encode("utf-8", "surrogateescape") for word in words
    ]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


async def _answer(reader: asyncio.StreamReader) -> Any:
    """One, in RESP2 or 3. Raises EOFError, OSError, RecursionError or ValueError where none comes."""
    line = await reader.readline()
    if not line.endswith(b"\r\n"):
        raise EOFError("Connection closed by server.")
    kind, rest = line[:1], line[1:-2]
    if kind == b"-":
        return Refusal(rest.decode(errors="replace") or "an error")
    if kind in b"+_#,(":
        return rest
    length = int(rest)
    if kind == b":":
        return length
    if kind not in b"$=*%~>" or length > MOST:
        raise ValueError(f"unexpected reply: {line!r:.100}")
    if length < 0:
        return None
    if kind in b"$=":
        return (await reader.readexactly(length + 2))[:-2]
    return [await _answer(reader) for _ in range(length * (2 if kind == b"%" else 1))]


class Command(list[Any]):
    """Its words, the first as str: SET name value .., or EVAL script number name .. . Scripts go as texts: each may be
    run by another server."""

    @property
    def name(self) -> bytes:
        """The lock's key."""
        word: bytes = self[1] if self[0] == "SET" else self[3]
        return word

    @property
    def released(self) -> bytes | None:
        """The value that the key loses by this command, if it is a release."""
        if self[5:6] == [b"LEAVE"]:
            return bytes(self[6])
        return bytes(self[4]) if self[0] == "EVAL" and self[1] == _RELEASE else None


def split(data: bytes) -> Iterator[Command]:
    """The commands in what the session writes."""
    at = 0
    while at < len(data):
        end = data.index(b"\r\n", at)
        words = Command()
        for _ in range(int(data[at + 1 : end])):
            start = data.index(b"\r\n", end + 2) + 2
            length = int(data[end + 3 : start - 2])
            words.append(data[start : start + length])
            end = start + length
        at = end + 2
        if words[0] == b"EVALSHA":
            words[:2] = b"EVAL", _TEXTS[words[1]]
        words[0] = words[0].decode()
        yield words
