"""Thousands of invalid arguments. test_bad_replies.py does the same for replies.

A wrong type raises TypeError, and a value out of range raises ValueError. The message names the argument, and the
lock object is unchanged.
"""

from __future__ import annotations

import asyncio
import decimal
import fractions
import inspect
import math
import re
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest
import redis.asyncio
from hypothesis import strategies as st
from hypothesis.strategies import SearchStrategy
from support.drawn import drawn
from support.scripted_server import GOOD, ScriptedServer

import aioredlock_c

pytestmark = [pytest.mark.portable, pytest.mark.seeded]

# Any, because the type checker would reject these calls too.
Redisson: Any = aioredlock_c.Redisson
Lock: Any = aioredlock_c.Lock
aclose: Any = aioredlock_c.aclose
# This client never connects: arguments are checked before any I/O.
CLIENT = redis.asyncio.Redis(port=1)
INF = math.inf

# The minimum number of different bad inputs that each test must try.
LEAST = {
    "constructor": 1400,
    "extend": 100,
    "ensure_held": 100,
    "acquire": 100,
    "others": 100,
    "replies": 220,
}


class Kind(NamedTuple):
    """A strategy for invalid values, the exception that they raise, and how many to draw."""

    error: type[Exception]
    values: SearchStrategy[Any]
    many: int


class Unrelated:
    """A class that no argument accepts."""

    def __repr__(self) -> str:
        return "Unrelated()"


WRONG_TYPES = st.one_of(
    st.binary(max_size=8),
    st.lists(st.integers(), max_size=3),
    st.tuples(st.integers()),
    st.dictionaries(st.text(max_size=2), st.integers(), max_size=2),
    st.complex_numbers(),
    st.sets(st.integers(), max_size=2),
    st.just(Unrelated()),
    st.just(object),
    st.just(...),
)
NO_NUMBER = st.one_of(
    WRONG_TYPES, st.text(max_size=8), st.floats().map(str), st.integers().map(str), st.booleans()
)
BELOW_ZERO = st.one_of(
    st.floats(max_value=-sys.float_info.min),
    st.integers(max_value=-1),
    st.just(-(10**400)),
    st.fractions(max_value=-1).filter(bool),
    st.decimals(max_value=-1, allow_nan=False),
)
NOT_FINITE = st.sampled_from([math.nan, INF, -INF, decimal.Decimal("NaN"), decimal.Decimal("Infinity")])
TOO_SHORT = st.one_of(
    st.floats(max_value=0.0499), st.fractions(min_value=0, max_value=fractions.Fraction(1, 21))
)
TOO_LONG = st.one_of(st.floats(min_value=1.0000001e9), st.integers(min_value=10**9 + 1), st.just(10**400))
TTL = st.one_of(BELOW_ZERO, NOT_FINITE, TOO_SHORT, TOO_LONG, st.just(0))
NO_COUNT = st.one_of(WRONG_TYPES, st.text(max_size=8), st.floats(), st.booleans(), st.fractions())
SURROGATE = st.characters(categories=["Cs"])
LONG = st.builds(
    lambda start, letter: start + letter * (2049 // len(letter.encode())),
    st.text(max_size=20, alphabet=st.characters(exclude_categories=["Cs"])),
    st.sampled_from(["x", "\u00e9", "\u20ac", "\U0001f512", "\0"]),
).filter(lambda text: len(text.encode()) > 2048)
NO_TEXT = st.one_of(WRONG_TYPES, st.none(), st.floats(), st.booleans(), st.decimals())
NO_CLIENT = st.one_of(WRONG_TYPES, st.none(), st.integers(), st.text(max_size=20), st.floats(), st.booleans())

CONSTRUCTOR: dict[str, list[Kind]] = {
    "redis": [Kind(TypeError, NO_CLIENT, 60)],
    "key": [
        Kind(TypeError, NO_TEXT, 100),
        Kind(ValueError, LONG, 60),
        Kind(ValueError, st.builds("{}{}{}".format, st.text(max_size=3), SURROGATE, st.text(max_size=3)), 60),
        Kind(ValueError, st.integers(2048, 2100).map(lambda digits: 10**digits), 30),
    ],
    "ex": [Kind(TypeError, st.one_of(NO_NUMBER, st.none()), 120), Kind(ValueError, TTL, 150)],
    "sleeptime_l": [Kind(TypeError, NO_NUMBER, 80), Kind(ValueError, BELOW_ZERO | NOT_FINITE, 80)],
    "sleeptime_h": [Kind(TypeError, NO_NUMBER, 80), Kind(ValueError, BELOW_ZERO | NOT_FINITE, 80)],
    "retry_count": [Kind(TypeError, NO_COUNT, 80), Kind(ValueError, st.integers(max_value=-1), 40)],
    "retry_times": [Kind(TypeError, NO_COUNT, 80), Kind(ValueError, st.integers(max_value=-1), 40)],
    "blocking_timeout": [
        Kind(TypeError, NO_NUMBER, 80),
        Kind(ValueError, BELOW_ZERO | st.just(math.nan), 40),
    ],
    "on_lost": [
        Kind(
            TypeError,
            NO_CLIENT.filter(
                lambda value: value is not None and not callable(value) and not isinstance(value, str)
            ),
            80,
        ),
        Kind(ValueError, st.text(max_size=8).filter(lambda value: value != "cancel"), 40),
    ],
    "stall_limit": [
        Kind(TypeError, NO_NUMBER | st.none(), 80),
        Kind(ValueError, BELOW_ZERO | st.just(math.nan), 40),
    ],
}
LOCK_CONSTRUCTOR: dict[str, list[Kind]] = {
    "name": [
        Kind(TypeError, NO_TEXT.filter(lambda value: not isinstance(value, bytes)) | st.just(CLIENT), 60),
        Kind(ValueError, st.sampled_from([b"", "\ud800", b"x" * 65537, "é" * 32769]), 4),
    ],
    "timeout": [Kind(TypeError, NO_NUMBER, 60), Kind(ValueError, TTL, 60)],
    "sleep": [Kind(TypeError, NO_NUMBER, 60), Kind(ValueError, BELOW_ZERO | NOT_FINITE, 60)],
}


def refused(call: Callable[..., Any], error: type[Exception], name: str, value: object) -> None:
    """Assert that the call raises exactly this exception type, with a short message that names the argument."""
    try:
        result = call()
        if hasattr(result, "send"):
            result.send(None)
    except Exception as caught:
        assert type(caught) is error, f"{name}={value!r}: {caught!r}"
        assert re.search(rf"\b{name}\b", str(caught)), f"{name}={value!r}: {caught!r}"
        assert len(str(caught)) < 500, f"{name}={value!r}"
        return
    if hasattr(result, "close"):
        result.close()
    pytest.fail(f"{name}={value!r:.200} was accepted")


def table(kinds: dict[str, list[Kind]]) -> list[tuple[str, type[Exception], Any]]:
    return [
        (name, kind.error, value)
        for name, several in kinds.items()
        for kind in several
        for value in drawn(kind.values, kind.many)
    ]


@pytest.mark.slow
def test_bad_arguments_of_the_constructor() -> None:
    """A failed __init__ leaves the object unchanged, even if valid arguments precede the invalid one."""
    lock = Redisson(CLIENT, key="kept", ex=7, carry="bag")
    before = (lock.redis, lock.key, lock.carry, lock.uuid(), repr(lock))
    good = {"redis": redis.asyncio.Redis(port=2), "key": "other", "carry": "other", "ex": 5}
    tried = table(CONSTRUCTOR)
    for name, error, value in tried:
        rest = {} if name == "redis" else {"redis": CLIENT}
        refused(lambda: Redisson(**rest, **{name: value}), error, name, value)  # noqa: B023
        refused(lambda: lock.__init__(**{**good, name: value}), error, name, value)  # noqa: B023
        assert (lock.redis, lock.key, lock.carry, lock.uuid(), repr(lock)) == before
    assert len(tried) >= LEAST["constructor"]


@pytest.mark.slow
def test_bad_arguments_of_the_lock_constructor() -> None:
    for name, error, value in table(LOCK_CONSTRUCTOR):
        refused(lambda: Lock(CLIENT, **{"name": "no1", name: value}), error, name, value)  # noqa: B023
    refused(lambda: Lock("no1", CLIENT), TypeError, "redis", "swapped")


class BrokenRepr(float):
    """A number whose repr raises."""

    def __repr__(self) -> str:
        raise RuntimeError("nothing to see")


@pytest.mark.parametrize("name", ["ex", "sleeptime_l", "sleeptime_h", "blocking_timeout", "stall_limit"])
def test_a_value_whose_repr_fails_is_still_refused_by_name(name: str) -> None:
    for value in (-(10**5000), BrokenRepr(-1.0)):  # more digits than Python prints
        refused(lambda: Redisson(CLIENT, **{name: value}), ValueError, name, name)  # noqa: B023


def test_the_message_stays_short() -> None:
    class HugeRepr(float):
        def __repr__(self) -> str:
            return "-" * 10**6

    with pytest.raises(ValueError, match=r"\bex\b") as caught:
        Redisson(CLIENT, ex=HugeRepr(-1))
    assert len(str(caught.value)) < 300


def test_sleeptime_l_above_sleeptime_h_is_refused() -> None:
    pairs = st.tuples(st.floats(0, 1e9), st.floats(0, 1e9)).filter(lambda pair: pair[0] > pair[1])
    for low, high in drawn(pairs, 100):
        refused(
            lambda: Redisson(CLIENT, sleeptime_l=low, sleeptime_h=high),  # noqa: B023
            ValueError,
            "sleeptime_l",
            (low, high),
        )


def test_names_that_no_argument_has() -> None:
    taken = inspect.signature(Redisson).parameters
    names = st.from_regex(r"[a-z_]{1,12}", fullmatch=True).filter(lambda name: name not in taken)
    for name in drawn(names, 60):
        refused(lambda: Redisson(CLIENT, **{name: 1}), TypeError, name, 1)  # noqa: B023


# ---- methods, on a lock that is held: nothing is sent, and it stays held ----


def on_a_held_lock(key: str, try_bad_calls: Callable[[Any], int], least: int, kind: Any = Redisson) -> None:
    def commands_for_key(server: ScriptedServer) -> int:
        # Another test's client may still reconnect to this port, so other commands can arrive at any time.
        return sum(any(key.encode() in word for word in asked.words) for asked in list(server.asked))

    async def main() -> None:
        replies = (
            GOOD if kind is Redisson else {**GOOD, "RENEW": b":3000000\r\n"}
        )  # a timed lock reads its TTL
        with ScriptedServer(lambda asked: replies[asked.verb]) as server:
            client = redis.asyncio.Redis(host=server.host, port=server.port)
            lock = kind(client, key, 1000)
            assert await lock.acquire()
            token, asked = lock.uuid(), commands_for_key(server)
            assert try_bad_calls(lock) >= least
            assert lock.is_locked() and lock.uuid() == token and 900 < lock.remaining() < 1000
            await asyncio.sleep(0)
            assert commands_for_key(server) == asked > 0
            await lock.extend(2000)  # the lock still works
            await lock.release()
            await client.aclose()

    asyncio.run(main())


def test_bad_arguments_of_extend(key: str) -> None:
    def try_bad_calls(lock: Any) -> int:
        kinds = {"seconds": [Kind(TypeError, NO_NUMBER | st.none(), 80), Kind(ValueError, TTL, 80)]}
        for name, error, value in table(kinds):
            refused(lambda: lock.extend(value), error, name, value)  # noqa: B023
            refused(lambda: lock.extend(seconds=value), error, name, value)  # noqa: B023
        refused(lambda: lock.extend(), TypeError, "seconds", "missing")
        refused(lambda: lock.extend(5, 5), TypeError, "extend", "two")
        refused(lambda: lock.extend(5, seconds=5), TypeError, "seconds", "twice")
        refused(lambda: lock.extend(second=5), TypeError, "second", "misspelt")
        return 160 + 4

    on_a_held_lock(key, try_bad_calls, LEAST["extend"])


def test_bad_arguments_of_lock_extend(key: str) -> None:
    def try_bad_calls(lock: Any) -> int:
        bad = [
            Kind(TypeError, NO_NUMBER | st.none(), 100),
            Kind(ValueError, TOO_LONG | st.sampled_from([math.nan, INF]), 20),
        ]
        for name, error, value in table({"additional_time": bad}):
            refused(lambda: lock.extend(value), error, name, value)  # noqa: B023
        return 120

    on_a_held_lock(key, try_bad_calls, LEAST["extend"], Lock)


def test_bad_arguments_of_ensure_held(key: str) -> None:
    def try_bad_calls(lock: Any) -> int:
        kinds = {"seconds": [Kind(TypeError, NO_NUMBER, 60), Kind(ValueError, TTL, 60)]}
        for name, error, value in table(kinds):
            refused(lambda: lock.ensure_held(value), error, name, value)  # noqa: B023
        refused(lambda: lock.ensure_held(1, 1), TypeError, "ensure_held", "two")
        refused(lambda: lock.ensure_held(second=1), TypeError, "second", "misspelt")
        lock.ensure_held(900)
        return 120 + 2

    on_a_held_lock(key, try_bad_calls, LEAST["ensure_held"])


class BrokenBool:
    """An object whose truth test raises."""

    def __bool__(self) -> bool:
        raise ValueError("blocking or not, who knows")


def test_bad_arguments_of_acquire(key: str) -> None:
    def try_bad_calls(lock: Any) -> int:
        kinds = {
            "blocking_timeout": [
                Kind(TypeError, NO_NUMBER, 80),
                Kind(ValueError, BELOW_ZERO | st.just(math.nan), 40),
            ]
        }
        for name, error, value in table(kinds):
            refused(lambda: lock.acquire(True, value), error, name, value)  # noqa: B023
            refused(lambda: lock.acquire(blocking_timeout=value), error, name, value)  # noqa: B023
        for value in drawn(st.floats(0, 1e9), 20):
            refused(lambda: lock.acquire(False, value), ValueError, "blocking", value)  # noqa: B023
        refused(lambda: lock.acquire(BrokenBool()), ValueError, "blocking", "no truth value")
        refused(lambda: lock.acquire(True, 1, 1), TypeError, "acquire", "three")
        refused(lambda: lock.acquire(block=True), TypeError, "block", "misspelt")
        return 140 + 3

    on_a_held_lock(key, try_bad_calls, LEAST["acquire"])


def test_bad_arguments_of_the_other_methods(key: str) -> None:
    """These methods take no arguments, and their errors name the method."""

    def try_bad_calls(lock: Any) -> int:
        count = 0
        for name in ("release", "locked", "is_locked", "remaining", "uuid", "__aenter__"):
            for value in drawn(WRONG_TYPES | st.integers() | st.none(), 20):
                refused(lambda: getattr(lock, name)(value), TypeError, name, value)  # noqa: B023
                count += 1
        for number in (0, 1, 2, 4, 5):
            refused(lambda: lock.__aexit__(*[None] * number), TypeError, "__aexit__", number)  # noqa: B023
            count += 1
        return count

    on_a_held_lock(key, try_bad_calls, LEAST["others"])


def test_bad_arguments_of_aclose() -> None:
    async def main() -> None:
        for value in drawn(NO_CLIENT, 60):
            with pytest.raises(TypeError, match="redis"):
                await aclose(value)

    asyncio.run(main())
