"""Every combination of `blocking` and `blocking_timeout` in the constructor, an assignment and the call."""

import asyncio
import itertools
import math
import os

import pytest
from redis.exceptions import LockError
from support.exclusion import assert_exclusive
from support.forms import done, in_form
from support.proxy import Proxy

LONG = 1000
# Every case is compared, but only a long run takes all of them to the server, where a wait costs about 50 ms.
FULL_RUN = "AIOREDLOCK_TEST_PROGRAMS" in os.environ


def combinations(blocking, blocking_timeout):
    """Return the keyword arguments for all pairs of values, where `...` omits an argument."""
    pairs = itertools.product([..., *blocking], [..., *blocking_timeout])
    names = "blocking", "blocking_timeout"
    return [
        {name: value for name, value in zip(names, pair, strict=True) if value is not ...} for pair in pairs
    ]


PLAIN = combinations([True, False], [None, 0, LONG])
UNUSUAL = combinations([None, 0, 1], [-1, math.inf])
# The constructor's arguments, the assignments, and the call's arguments or None for a `with` statement.
CASES = [
    *itertools.product(PLAIN, PLAIN, [*PLAIN, None]),
    *itertools.product(UNUSUAL, [{}], [*UNUSUAL, None]),
    *itertools.product([{}], UNUSUAL, [*UNUSUAL, None]),
]


def create(lock_class, client, key, case):
    lock = lock_class(client, key, sleep=1e-6, **case[0])
    for name, value in case[1].items():
        setattr(lock, name, value)
    return lock


async def acquire(form, lock, arguments):
    if arguments is not None:
        return await done(lock.acquire(**arguments))
    try:
        return await done(form.enter(lock)) is lock
    except LockError:
        return False


async def polls_again(form, lock, arguments):
    """Return whether a polling lock makes a second attempt after a refusal."""
    replies = [True, False]
    lock.do_acquire = lambda token: replies.pop() if form.threaded else asyncio.sleep(0, replies.pop())
    return await acquire(form, lock, arguments)


async def compare_all_cases(form, client, key):
    admin = form.server.admin()
    for number, case in enumerate(CASES):
        waits = await polls_again(form, create(form.RedisPyLock, client, key, case), case[2])
        assert await polls_again(form, create(form.Lock, client, key, case), case[2]) is waits, case
        if FULL_RUN or number % (43 if waits else 3) == 0:
            lock = create(form.Lock, client, key, case)
            admin.set(key, "foreign", px=2 if waits else 30_000)  # a wait outlasts either
            assert await acquire(form, lock, case[2]) is waits, case
            if waits:
                await done(lock.release())
    admin.delete(key)


@pytest.mark.slow
def test_waits_exactly_when_redis_py_does(form, key):
    form.run(lambda client: compare_all_cases(form, client, key), timeout=None)


@pytest.mark.exact
@pytest.mark.wall_clock
@pytest.mark.parametrize(("timeout", "blocking_timeout"), [(LONG, 0), (None, 1e-9), (LONG, 0.001)])
@in_form
async def test_tiny_timeout_with_a_cold_connection(form, key, timeout, blocking_timeout):
    """The first attempt is completed, even if connecting takes longer than the timeout."""
    given, base = {"blocking_timeout": blocking_timeout}, {"timeout": timeout}
    with Proxy(form.server.host, form.server.port) as proxy:
        proxy.delay = 0.002
        for case in (base | given, {}, None), (base, given, {}), (base, {}, given):
            for first, second in (form.Lock, form.RedisPyLock), (form.RedisPyLock, form.Lock):
                holder = create(first, form.client(port=proxy.port), key, case)
                assert await acquire(form, holder, case[2])
                assert_exclusive(
                    not await acquire(form, create(second, form.client(port=proxy.port), key, case), case[2])
                )
                await done(holder.release())
