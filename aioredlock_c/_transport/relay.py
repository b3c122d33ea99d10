"""The way of clients whose connections are no sockets of asyncio's: the client sends each command itself."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from typing import Any

from .._compat.asyncio import start_task
from .._core import Session
from .base import Route
from .errors import forbids_scripts, is_outage
from .resp import PROBE, Command, Link, split


class Relay:
    """A client for locks, made of any coroutine function that sends commands to Redis or Valkey.

        relay = Relay(client.execute_command)  # make one for each client, and keep it
        async with Lock(relay, "nightly"):
            ...

    execute: called as `await execute("SET", b"nightly", ...)`: the command's name as str, the rest as
        bytes. It returns the reply as redis-py does. What it raises reaches whoever waits for the lock,
        unchanged. But a ConnectionError or TimeoutError, of any library, means that the server cannot be
        reached. A call is given up after 5 seconds.
    retries: whether execute may send a command again when the reply was lost, as redis-py does with a retry
        policy. Then each try for a busy lock costs one more command, and release() does not tell a loss.

    Commands for one key are sent one after the other. A busy lock is polled for. No lease is renewed while
    the event loop is blocked.

    Raises TypeError where execute cannot be called.
    """

    __module__ = "aioredlock_c"

    def __init__(self, execute: Callable[..., Awaitable[Any]], retries: bool = False) -> None:
        if not callable(execute):
            raise TypeError(
                f"execute must be a coroutine function, like client.execute_command, not {type(execute).__name__}"
            )
        self.execute_command = execute
        self._route = RelayRoute(execute, retries)
        self._pool = _Pool()

    @property
    def connection_pool(self) -> object:
        """As other clients have it: locks with the same one share a session."""
        return self._pool


class _Pool:
    connection_class = None  # looked for, too


class RelayRoute(Route):
    """See the module. Holds the client's function alone."""

    has_standby = False

    def __init__(self, execute: Callable[..., Awaitable[Any]], repeats: bool = False) -> None:
        self._execute = execute
        self.repeats = repeats

    async def dial(self, session: Session) -> Link:
        """A transport whose other end is the client. Raises the client's error where the server is away."""
        try:
            await asyncio.wait_for(self._execute(*PROBE), self.reply_timeout)
        except asyncio.TimeoutError as error:
            raise self.errors.TimeoutError(str(error) or "the client does not answer") from error
        except Exception as error:
            if is_outage(error) or forbids_scripts(error):
                raise
        transport = _Transport(self._execute, session)
        return Link(transport, transport.write)


class _Transport(asyncio.Transport):
    """Takes the session's commands as bytes, and hands back each reply when it is there."""

    def __init__(self, execute: Callable[..., Awaitable[Any]], session: Any) -> None:
        super().__init__()
        self._execute, self._session, self._loop = execute, session, session.loop
        self._protocol: asyncio.BaseProtocol = session
        # An asyncio.Lock for each key with commands under way.
        self._lines: Any = weakref.WeakValueDictionary()
        self._tasks: set[asyncio.Task[None]] = set()
        self._unanswered: list[Command] = []  # in the order in which they were written
        self._closing = False

    def write(self, data: Any) -> None:
        for command in split(data):
            self._unanswered.append(command)
            line = self._lines.setdefault(command.name, asyncio.Lock())
            task = start_task(self._loop, self._send(command, line))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _send(self, command: Command, line: asyncio.Lock) -> None:
        """Has the client send a command, after those that were written before for the same key."""
        error = None
        try:
            async with line:
                reply = _encode(command[0], await self._execute(*command))
        except asyncio.CancelledError:  # by somebody else, or at the end
            self.abort()
            raise
        except Exception as raised:
            if is_outage(raised):
                self.abort()
            reply, error = _encode_error(raised), raised
        if not self._closing:
            n = self._unanswered.index(command)
            del self._unanswered[n]
            self._session._reply(n, reply, error)

    def is_closing(self) -> bool:
        return self._closing

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def close(self) -> None:
        if not self._closing:
            self._closing = True
            for task in self._tasks:
                task.cancel()
            self._loop.call_soon(lambda: self._protocol.connection_lost(None))

    abort = close


def _encode(name: str, reply: Any) -> bytes:
    """A reply as the server sends it. Raises TypeError for one that the command cannot have."""
    if name == "SET":
        if reply is None:
            return b"$-1\r\n"
        if reply is True or reply in ("OK", b"OK"):
            return b"+OK\r\n"
    elif type(reply) is int and reply >= -1:
        return b":%d\r\n" % reply
    raise TypeError(f"unexpected reply to {name}: {reply!r:.100}")


def _encode_error(error: Exception) -> bytes:
    """An exception as the error reply that the client has made it of, as far as that is known."""
    text = f"{getattr(error, 'status_code', None) or ''} {error}".strip()
    code, colon, rest = text.partition(": ")
    if colon and code.isupper():  # as valkey-glide has it
        text = f"{code} {rest}"
    return b"-" + " ".join(text.split()).encode(errors="replace")[:1000] + b"\r\n"
