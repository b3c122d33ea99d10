"""Acquiring and releasing within one process."""

import asyncio
import contextlib
import gc
import math
import warnings

import pytest
from redis.exceptions import ConnectionError
from support.forms import done

import aioredlock_c
from aioredlock_c import LockError, LockLostError, LockNotAcquiredError, aclose
from contract.holder import finished, start_block
from contract.scene import for_all_at_once, for_each, until
from contract.subjects import ALL, CLASSES, LONG_LEASE, TASKS

NOT_PRIMITIVES = {
    "Hold",
    "LockEvent",
    "LockStats",
    "Relay",
    "aclose",
    "label_locks",
    "protect_locks",
    "run_as_leader",
    "stats",
    "watch_locks",
}


@pytest.mark.parametrize("module", [aioredlock_c, aioredlock_c.sync], ids=["tasks", "threads"])
def test_every_exported_primitive_is_a_subject(module):
    exported = {name for name in module.__all__ if not name.endswith("Error")} - NOT_PRIMITIVES
    tested = {subject.export for subject in ALL if subject.threaded == (module is aioredlock_c.sync)}
    assert exported == tested, "add a new primitive to subjects.py, and any other export to NOT_PRIMITIVES"


@for_each()
@pytest.mark.portable
@pytest.mark.mutual_exclusion
async def test_takes_turns_with_its_rivals(scene):
    await scene.assert_takes_turns()


@for_each()
@pytest.mark.mutual_exclusion
async def test_admits_exactly_its_limit(scene):
    await scene.release_spare_permits()
    shared = scene.subject.side == "read"
    holders = [scene.holder() for _ in range(20 if shared else scene.subject.limit)]
    for holder in holders:
        await holder.entered()
    await scene.assert_held()
    with contextlib.nullcontext() if shared else pytest.raises(LockNotAcquiredError):
        await scene.lock_once(blocking_timeout=0)
    for holder in holders:
        await holder.leave()


@for_each()
async def test_exception_of_the_block_propagates_and_releases(scene):
    lock = scene.lock()
    with pytest.raises(ZeroDivisionError) as raised:
        await finished(start_block(scene.subject, lock, lambda handle: 1 / 0))
    assert raised.value.__context__ is None
    await scene.assert_free()


@for_all_at_once
@pytest.mark.wall_clock
async def test_waiter_that_times_out_leaves_nothing(scene):
    await scene.lock_once()
    rival = await scene.rival().entered()
    keys, clock = scene.keys(), asyncio.get_running_loop().time
    started_at = clock()
    assert scene.name in str(await scene.assert_times_out(blocking_timeout=1))
    assert clock() - started_at > 0.99
    await until(lambda: scene.keys() == keys, scene.keys)
    await rival.leave()


@for_each(CLASSES)
async def test_acquire_and_release_without_a_block(scene):
    lock = scene.lock()
    result = await done(lock.acquire(blocking=False))
    handle = lock if result is True else result
    assert handle.is_locked() and 0 < handle.remaining() <= LONG_LEASE
    handle.ensure_held()
    await scene.assert_held()
    await done(lock.release())
    assert not handle.is_locked() and handle.remaining() == 0
    rival = await scene.rival().entered()
    with pytest.raises(LockLostError):
        handle.ensure_held()
    with pytest.raises(LockError):
        await done(lock.release())
    assert not await done(lock.acquire(blocking=False))
    await rival.leave()


@for_each(CLASSES)
async def test_garbage_collection_releases_with_a_warning(scene):
    lock = scene.lock()
    assert await done(lock.acquire())
    gc.collect()
    await scene.assert_held()  # the lock object keeps the hold, although the result was discarded

    def has_warned():
        gc.collect()
        return any(each.category is ResourceWarning and scene.name in str(each.message) for each in caught)

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        del lock
        await until(has_warned)
        await scene.assert_free()


@for_each(CLASSES)
async def test_a_lock_that_is_forgotten_in_a_cycle_is_released_with_a_warning(scene, caplog):
    """The finalizer cannot release it, because it was acquired by a generator, whose clean-up might need it."""

    async def acquire():
        cycle = [lock := scene.lock()]
        cycle.append(cycle)
        yield bool(lock.acquire() if scene.subject.threaded else await lock.acquire())

    def has_warned():
        gc.collect()
        texts = [str(each.message) for each in caught if each.category is ResourceWarning]
        return any(scene.name in text and text in caplog.text for text in texts)

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        assert [each async for each in acquire()] == [True]
        await until(has_warned)
        await scene.rival().leave()


@for_each(TASKS)
async def test_aclose_releases_a_holder(scene):
    holder = await scene.holder().entered()
    await aclose(scene.client)
    assert holder.handle is None or not holder.handle.is_locked()
    await scene.assert_free()
    with contextlib.nullcontext() if scene.subject.kind == "redisson" else pytest.raises(LockError):
        await holder.leave()
    await scene.lock_once()


@for_each(TASKS)
async def test_aclose_fails_a_waiter(scene):
    rival = await scene.rival().entered()
    waiter = scene.holder()
    await scene.queued(waiter)
    await aclose(scene.client)
    with pytest.raises(ConnectionError):
        await waiter.entered()
    await rival.leave()


@for_each()
async def test_bad_arguments_fail_at_construction_and_are_named(scene):
    subject = scene.subject
    lease = "ex" if subject.kind == "redisson" else "lease"
    cases = [
        *(({"lease": value}, ValueError, lease) for value in (0, -1, math.nan, math.inf, 1e30)),
        *(({"lease": value}, TypeError, lease) for value in ("ten", [], True)),
        ({"blocking_timeout": math.nan}, ValueError, "blocking_timeout"),
        ({"blocking_timeout": "ten"}, TypeError, "blocking_timeout"),
        ({"timeout": 5}, (TypeError, ValueError), "timeout"),  # together with a lease
        ({"on_lost": 5}, TypeError, "on_lost"),
        ({"on_lost": "cancel" if subject.threaded else "ignore"}, (TypeError, ValueError), "on_lost"),
        ({"stall_limit": -1}, ValueError, "stall_limit"),
        ({"blocking_timeuot": 1}, TypeError, "blocking_timeuot"),
        ({"name": None}, TypeError, "name|key"),
        ({"name": object()}, TypeError, "name|key"),
        ({"name": "x" * 100_000}, ValueError, "name|key"),
        ({"client": None}, TypeError, "redis|client"),
        ({"client": "redis://"}, TypeError, "redis|client"),
        ({"client": scene.new_client(threaded=not subject.threaded)}, TypeError, "sync"),
    ]
    for arguments, error, named in cases:
        with pytest.raises(error, match=named):
            subject.create(**{"client": scene.client, "name": scene.name, **arguments})
            pytest.fail(f"accepted {arguments!r:.100}")
