"""`run_as_leader` checks its arguments at the call, which needs no event loop."""

import functools
import math
import sys
from unittest import mock

import pytest
import redis
from leaders.leading import hang
from redis.asyncio import Redis
from support.fixtures import needs_cancel

from aioredlock_c import run_as_leader

pytestmark = pytest.mark.portable
GOOD = {"redis": Redis(port=1), "name": "lock:leader", "work": hang}
BAD_DURATIONS = [
    ("5", TypeError),
    (True, TypeError),
    (-1, ValueError),
    (math.nan, ValueError),
    (math.inf, ValueError),
]


async def takes_nothing():
    pass


async def generator(lock):
    yield


@needs_cancel
@pytest.mark.parametrize(
    ("argument", "value", "error"),
    [
        ("redis", redis.Redis(port=1), TypeError),
        ("name", "", ValueError),
        ("name", None, TypeError),
        ("work", None, TypeError),
        ("work", takes_nothing, TypeError),
        ("work", generator, TypeError),
        ("work_timeout", 0, ValueError),
        ("stop_timeout", None, TypeError),
        ("lease", 0, ValueError),
        *(
            (name, *bad)
            for name in ("interval", "work_timeout", "stop_timeout", "lease")
            for bad in BAD_DURATIONS
        ),
    ],
)
def test_a_bad_argument_raises_at_the_call(argument, value, error):
    with pytest.raises(error, match=argument):
        run_as_leader(**GOOD | {argument: value})


@needs_cancel
@pytest.mark.parametrize(
    "arguments",
    [
        {"interval": 0, "stop_timeout": 0},
        {"work": functools.partial(next, iter([]))},  # it has no signature
        {"work": mock.AsyncMock()},
        {"work": functools.wraps(takes_nothing)(lambda lock: takes_nothing())},
        {"work": functools.partial(lambda pool, lock: hang(), None)},
    ],
)
def test_unusual_arguments_are_accepted(arguments):
    call = run_as_leader(**GOOD | arguments)
    assert hasattr(call, "__await__")
    call.close()


@pytest.mark.skipif(sys.version_info >= (3, 11), reason="only Python 3.10 is refused")
def test_python_3_10_is_refused_at_the_call():
    with pytest.raises(ValueError, match="run_as_leader.*3.11"):
        run_as_leader(**GOOD)
