"""Hundreds of generated bad replies. Each raises an error of the client's library, and the next lock works."""

from __future__ import annotations

import asyncio
import time
from typing import Any, NamedTuple

import pytest
import redis.exceptions
from api.test_bad_inputs import LEAST
from hypothesis import strategies as st
from hypothesis.strategies import SearchStrategy
from support.drawn import drawn
from support.exclusion import assert_exclusive
from support.scripted_server import CLOSE, GOOD, RESET, Asked, ScriptedServer
from transport.test_server_errors import check_text, client_to

from aioredlock_c import LockNotOwnedError, Redisson

CONCURRENT_CLIENTS = 40
FAILURES = (redis.exceptions.RedisError,)
both_modes = pytest.mark.parametrize("has_receipts", [True, False], ids=["receipts", "no receipts"])


class Bad(NamedTuple):
    """An invalid reply to one verb."""

    verb: str
    answer: object


def line(text: st.SearchStrategy[bytes]) -> SearchStrategy[bytes]:
    return text.map(lambda inner: inner.replace(b"\r", b"").replace(b"\n", b"") + b"\r\n")


WORD = st.text(st.characters(min_codepoint=33, max_codepoint=126), max_size=12).map(str.encode)
NUMBER = st.integers(-(10**22), 10**22).map(lambda number: str(number).encode())
# Bytes whose first one is not a RESP type.
GARBAGE = st.binary(min_size=1, max_size=60).filter(lambda data: data[:1] not in b"+-:$*_#,(=%~>|!.")
STATUS = line(WORD.filter(lambda word: word != b"OK").map(lambda word: b"+" + word))
NOT_A_NUMBER = line(st.builds(b"".join, st.tuples(st.sampled_from([b":", b"$", b"*"]), WORD))).filter(
    lambda data: not data[1:-2].lstrip(b"+-").isdigit() and data[1:2] not in (b"?",)
)
OTHER_INTEGER = st.one_of(st.integers(2, 2**63 - 1), st.integers(-(2**63), -3)).map(lambda n: b":%d\r\n" % n)
BULK = st.binary(max_size=40).map(lambda data: b"$%d\r\n%s\r\n" % (len(data), data))
TOO_LARGE = st.one_of(
    st.integers(4097, 2**40).map(lambda size: b"$%d\r\n" % size + b"x" * min(size, 9000)),
    st.integers(65, 2**31 - 1).map(lambda size: b"*%d\r\n" % size + b":1\r\n" * min(size, 3000)),
    st.integers(5, 500).map(lambda depth: b"*1\r\n" * depth + b":1\r\n"),
    st.integers(1025, 70_000).map(lambda size: b"+" + b"x" * size),
    st.integers(1025, 70_000).map(lambda size: b"-ERR " + b"x" * size + b"\r\n"),
)
ARRAY = st.lists(BULK | NUMBER.map(lambda n: b":" + n[:18] + b"\r\n"), max_size=5).map(
    lambda items: b"*%d\r\n" % len(items) + b"".join(items)
)
BULK_WITHOUT_END = st.binary(min_size=1, max_size=20).map(
    lambda data: b"$%d\r\n%s" % (len(data), data) + b"xy:1\r\n"
)
HALF = st.tuples(
    st.sampled_from(
        [b"+OK\r", b"+O", b"+", b":", b":1", b":1\r", b"$", b"$-1\r", b"$5\r\nab", b"*1\r\n", b"-ERR a"]
    ),
    st.sampled_from([CLOSE, RESET]),
).map(list)
NEVER_VALID = st.one_of(GARBAGE, STATUS, NOT_A_NUMBER, BULK, TOO_LARGE, ARRAY, BULK_WITHOUT_END, HALF)

STRATEGIES: dict[str, tuple[SearchStrategy[Any], int]] = {
    "TRY": (NEVER_VALID | OTHER_INTEGER | st.sampled_from([b":0\r\n", b":1\r\n"]), 80),
    "RENEW": (NEVER_VALID | OTHER_INTEGER | st.sampled_from([b"+OK\r\n", b"$-1\r\n"]), 50),
    "RELEASE": (NEVER_VALID | OTHER_INTEGER | st.sampled_from([b"+OK\r\n", b"$-1\r\n"]), 50),
}
# An error reply may have any text.
ERROR = line(st.binary(max_size=60).map(lambda text: b"-" + text)).filter(
    lambda text: not text.startswith((b"-NOSCRIPT", b"-WRONGTYPE"))
)


async def assert_lock_works(client: Any, key: str) -> None:
    """Acquire a lock. This may take a moment, because reconnects back off after repeated failures."""
    end = time.monotonic() + 2
    while True:
        try:
            async with Redisson(client, key=key) as lock:
                assert lock is not None
                return
        except FAILURES:
            assert time.monotonic() < end


def key_of(asked: Asked) -> str:
    """Return the name of the lock that a command refers to."""
    return asked.words[1 if asked.verb == "TRY" else 3].decode().removeprefix("redisson:")


async def check_reply(server: ScriptedServer, bad: dict[str, Bad], key: str) -> None:
    """Check that a call fails while the server repeats the bad reply, and that the client works afterwards."""
    client = client_to(server, socket_timeout=0.6)
    lock = Redisson(client, key=key, ex=30)
    verb, answer = bad[key]
    if verb in ("RENEW", "RELEASE"):
        assert await lock.acquire()
    calls: dict[str, Any] = {"TRY": lock.acquire, "RELEASE": lock.release}
    try:
        result = await (calls[verb]() if verb in calls else lock.extend(40))
    except FAILURES as error:
        assert not isinstance(error, LockNotOwnedError)
        check_text(error, key)
    else:
        text = f"{verb} answered {answer!r:.100} gave {result!r}"
        assert_exclusive(verb == "RELEASE" or not result, text)
        pytest.fail(text)
    assert_exclusive(verb == "RENEW" or not lock.is_locked())
    assert lock.is_locked() is (verb == "RENEW")
    del bad[key]
    await assert_lock_works(client, key + "-2")
    if lock.is_locked():
        await lock.release()
    await client.aclose()


async def check_replies(found: list[Bad], key: str, has_receipts: bool) -> None:
    bad = {f"{key}-{number}": one for number, one in enumerate(found)}

    def script(asked: Asked) -> object:
        verb, answer = bad.get(key_of(asked), ("", None))
        if verb == "TRY" and asked.verb == "RENEW":
            return b":0\r\n"  # the attempt with the bad reply has not set the key
        return answer if asked.verb == verb else GOOD[asked.verb]

    keys = list(bad)
    with ScriptedServer(script) as server:
        if not has_receipts:
            server.receipt = lambda _: b"+PONG\r\n"
        for first in range(0, len(keys), CONCURRENT_CLIENTS):
            await asyncio.gather(
                *(check_reply(server, bad, name) for name in keys[first : first + CONCURRENT_CLIENTS])
            )


@pytest.mark.slow
@pytest.mark.exact
@pytest.mark.parametrize("verb", list(STRATEGIES))
@pytest.mark.wall_clock
@pytest.mark.seeded
@both_modes
def test_bad_replies(key: str, verb: str, has_receipts: bool) -> None:
    strategy, many = STRATEGIES[verb]
    asyncio.run(check_replies([Bad(verb, answer) for answer in drawn(strategy, many)], key, has_receipts))


@pytest.mark.wall_clock
@pytest.mark.seeded
@both_modes
def test_an_error_reply_with_any_text(key: str, has_receipts: bool) -> None:
    asyncio.run(check_replies([Bad("TRY", answer) for answer in drawn(ERROR, 40)], key, has_receipts))


def test_enough_replies_are_tried() -> None:
    assert sum(many for _, many in STRATEGIES.values()) + 40 >= LEAST["replies"]
