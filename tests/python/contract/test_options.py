"""Every lock type obeys each option that it takes. An option without a test here fails the last test."""

import asyncio
import inspect
import time

import pytest
from support.exclusion import assert_exclusive

from aioredlock_c import LockNotAcquiredError, decorator
from aioredlock_c.sync import decorator as sync_decorator
from contract.holder import finished, in_thread, start_block
from contract.scene import for_all_of, until
from contract.stopping import LONG_HOLD
from contract.subjects import ALL, CLASSES, SELECTED

SHORT = 0.3  # seconds
# These say which lock is meant, so every test of the suite depends on them.
IDENTITY = {"redis", "name", "names", "key", "limit"}
# These are options of one class or function, which the tests in tests/python/api check.
OWN_OPTIONS = {
    "Redisson": {"retry_count", "retry_times", "sleeptime_l", "sleeptime_h", "carry", "required", "prefix"},
    "locked": {"skip", "default", "at_least"},
}
tested = set()  # pairs of a subject and an option


def options_of(subject):
    parameters = inspect.signature(
        subject.factory if subject.is_decorator else subject.factory.__init__
    ).parameters
    names = set(parameters) - {"self", "options"} - IDENTITY
    if subject.is_decorator:
        names |= (
            sync_decorator._SyncOptions if subject.threaded else decorator._AsyncOptions
        ).__optional_keys__
    return names - OWN_OPTIONS.get(subject.export, set())


def has_no_effect(subject, option):
    """Tell whether the option is accepted only for compatibility with redis-py's lock."""
    if option == "thread_local":
        return subject.export != "Lock" or not subject.threaded
    return option == "sleep" and subject.export != "Lock"


def taking(*options):
    """Return the subjects that have any of these options, which then count as tested."""
    pairs = {(each, option) for each in ALL for option in options if option in options_of(each)}
    tested.update(pairs)
    return [
        each for each in SELECTED if any((each, o) in pairs and not has_no_effect(each, o) for o in options)
    ]


def ttls(scene):
    """Return the seconds for which the subject's keys last."""
    return {round(ttl / 1000, -2) for key in scene.keys() if (ttl := scene.admin.pttl(key)) > 0}


async def assert_ends_at_its_limit(scene, **options):
    reasons = []
    holder = await scene.holder(on_lost=lambda _, error: reasons.append(error.reason), **options).entered()
    await until(lambda: reasons)
    assert reasons == ["limit"]
    await scene.leave_after_loss(holder)


@for_all_of(taking("lease", "ex"))
async def test_lease_is_the_ttl(scene):
    holder = await scene.holder(lease=700).entered()
    assert ttls(scene) == {700}
    await holder.leave()


@for_all_of(taking("timeout"))
@pytest.mark.wall_clock
async def test_timeout_ends_the_lock(scene):
    await assert_ends_at_its_limit(scene, lease=None, timeout=SHORT)


@for_all_of(taking("renew"))
@pytest.mark.wall_clock
async def test_renew_keeps_a_lock_with_a_timeout(scene):
    holder = await scene.holder(lease=None, timeout=1, renew=True).entered()
    await asyncio.sleep(1.2)
    assert scene.counts("lost") == (0,)
    await holder.leave()


@for_all_of(taking("at_most"))
@pytest.mark.wall_clock
async def test_at_most_ends_the_lock(scene):
    await assert_ends_at_its_limit(scene, at_most=SHORT)


@for_all_of(taking("blocking"))
async def test_blocking_false_does_not_wait(scene):
    rival = await scene.rival().entered()
    with pytest.raises(LockNotAcquiredError):
        await scene.lock_once(blocking=False)
    await rival.leave()


@for_all_of(taking("blocking_timeout"))
@pytest.mark.wall_clock
async def test_blocking_timeout_limits_the_wait(scene):
    rival, began = await scene.rival().entered(), time.monotonic()
    await scene.assert_times_out(blocking_timeout=SHORT)
    assert time.monotonic() - began > SHORT * 0.9
    await rival.leave()


@for_all_of(CLASSES)
@pytest.mark.wall_clock
@pytest.mark.parametrize("arguments", [{"blocking": False}, {"blocking_timeout": SHORT}], ids=str)
async def test_acquire_takes_the_limits_too(scene, arguments):
    rival, lock = await scene.rival().entered(), scene.lock()
    call = (
        in_thread(lambda: lock.acquire(**arguments)) if scene.subject.threaded else lock.acquire(**arguments)
    )
    assert_exclusive(not await finished(asyncio.ensure_future(call)))
    await rival.leave()


@for_all_of(taking("on_lost"))
async def test_on_lost_is_called(scene):
    errors = []
    holder = await scene.holder(on_lost=lambda _, error: errors.append(error)).entered()
    scene.admin.delete(*scene.keys())
    await scene.leave_after_loss(holder)
    await until(lambda: errors)


@for_all_of(taking("raise_on_release_error"))
async def test_raise_on_release_error_false_does_not_raise_a_loss(scene):
    holder = await scene.holder(raise_on_release_error=False).entered()
    scene.admin.delete(*scene.keys())
    await holder.leave()
    assert scene.counts("lost") == (1,)


taking("stall_limit")  # see test_kept_gil.py


@for_all_of(taking("sleep"))
async def test_sleep_is_the_interval_of_a_lock_that_polls(scene):
    rival, attempts = await scene.rival().entered(), []
    lock = scene.lock(sleep=60, blocking_timeout=1)
    do_acquire = lock.do_acquire
    lock.do_acquire = lambda token: attempts.append(token) or do_acquire(token)  # which makes it poll
    with pytest.raises(LockNotAcquiredError):
        await finished(start_block(scene.subject, lock))
    assert len(attempts) == 1
    await rival.leave()


@for_all_of(taking("thread_local"))
async def test_thread_local_false_lets_another_thread_release(scene):
    lock = scene.lock(thread_local=False)
    assert await in_thread(lock.acquire)
    await in_thread(lock.release)


@pytest.mark.slow
@pytest.mark.parametrize("yields", [True, False])
@for_all_of([each for each in taking("yield_to_pollers") if each.side != "read"])
async def test_yield_to_pollers_leaves_a_gap_after_a_contended_hold(scene, yields):
    """A gap begins with RELEASE, which deletes the key. Without one, LEAVE passes the key to the next waiter."""
    proxy = scene.use_proxy()
    rival = await scene.rival(scene.subject.rivals[-1]).entered()
    holder = scene.holder(yield_to_pollers=yields)
    await scene.queued(holder)
    await rival.leave()
    await holder.entered()
    await asyncio.sleep(LONG_HOLD)
    before = len(proxy.of("RELEASE"))
    await holder.leave()
    assert (len(proxy.of("RELEASE")) > before) is yields


def test_every_option_has_a_test():
    assert {(each, option) for each in ALL for option in options_of(each)} == tested
