"""Which callers can re-enter an RLock, and which hold a release ends."""

import asyncio
import contextlib
import copy
import gc
import threading
import weakref
from datetime import timedelta

import pytest
import redis
from support.contending import LONG, is_free, take_turns
from support.forms import done
from support.waiting import aeventually, eventually, iterations

from aioredlock_c import LockError, LockLostError, RLock, stats, sync

pytestmark = pytest.mark.portable


def test_reentry_through_any_object_sends_nothing(form, key):
    async def main(client):
        same_pool = type(client)(connection_pool=client.connection_pool)
        async with form.block(form.RLock(client, key, lease=300)) as outer:
            sent = stats(client)["bytes_out"]
            for lock in form.RLock(same_pool, key.encode(), lease=1), form.MultiLock(client, [key]):
                async with form.block(lock) as inner:
                    assert inner.remaining() > 200
                assert not inner.is_locked() and outer.is_locked()
            assert stats(client)["bytes_out"] == sent
        assert not form.admin.exists(key)

    form.run(main)


@pytest.mark.mutual_exclusion
def test_other_callers_neither_enter_nor_release(form, key):
    async def main(client):
        lock = form.RLock(client, key)
        hold = await done(lock.acquire())
        assert await form.elsewhere(lambda: lock.acquire(False)) is None
        assert not await form.elsewhere(lambda: form.Lock(client, key).acquire(blocking=False))
        with pytest.raises(LockError, match="not held by this"):
            await form.elsewhere(lock.release)
        assert hold.is_locked()
        await form.elsewhere(hold.release)
        with pytest.raises(LockError):
            await done(lock.release())

    form.run(main)


def test_the_key_stays_until_the_last_hold_in_any_order(form, key):
    async def main(client):
        lock = form.RLock(client, key)
        first, second, third = [await done(lock.acquire()) for _ in range(3)]
        await done(first.release())
        with pytest.raises(LockError, match="is not held: it was already released$"):
            await done(first.release())
        await done(lock.release())
        assert second.is_locked() and not third.is_locked() and form.admin.exists(key)
        async with form.block(second):
            pass
        assert not form.admin.exists(key)

    form.run(main)


@pytest.mark.mutual_exclusion
def test_a_block_that_released_early_leaves_other_holds_alone(form, key):
    async def main(client):
        lock = form.RLock(client, key)
        with pytest.raises(LockError):
            async with form.block(lock):
                await done(lock.release())
                other = await form.elsewhere(lock.acquire)
        await done(other.release())

        async with form.block(lock):
            await done(lock.release())
            await done(lock.acquire())
            await done((await done(lock.acquire())).release())
        assert not form.admin.exists(key)

    form.run(main)


def test_a_loss_ends_every_level_and_prevents_reentry(form, key):
    async def main(client):
        lost = []
        lock = form.RLock(client, key, on_lost=lambda hold, error: lost.append(hold))
        holds = [await done(lock.acquire()) for _ in range(2)]
        form.admin.delete(key)
        with pytest.raises(LockLostError):
            await done(holds[0].fence())
        await aeventually(lambda: set(lost) == set(holds))
        for call in lock.acquire, lock.release, lock.release:
            with pytest.raises(LockLostError, match="deleted"):
                await done(call())
        async with form.block(lock) as hold:
            assert hold.is_locked() and len(lost) == 2

    form.run(main)


def test_the_error_for_a_self_deadlock_suggests_rlock(form, key):
    async def main(client):
        for outer, inner in (
            (form.Lock(client, key), form.Lock(client, key)),
            (form.Lock(client, key), form.RLock(client, key)),
            (form.RLock(client, key), form.Lock(client, key)),
            (form.RLock(client, key), form.RLock(form.client(), key)),
            (form.RLock(client, key), form.ReadWriteLock(client, key).read),
        ):
            async with form.block(outer):
                with pytest.raises(RuntimeError, match="RLock"):
                    await done(inner.acquire())
            await aeventually(lambda: not form.admin.keys(f"{key}*"))

    form.run(main)


@pytest.mark.mutual_exclusion
def test_a_thread_does_not_inherit_the_hold_of_an_ended_one(any_server, key):
    """The system reuses the ID of a thread at once."""
    with redis.Redis(port=any_server.port) as client:
        lock, holds = sync.RLock(client, key), []
        first, second = (threading.Thread(target=lambda: holds.append(lock.acquire())) for _ in range(2))
        first.start()
        first.join()
        second.start()
        eventually(lambda: stats(client)["waiting_now"] == 1)
        (hold,) = holds
        hold.release()
        second.join()
        holds[1].release()


def test_a_shared_object_forgets_ended_tasks(run, any_server, key):
    async def main(client):
        lock, tasks = RLock(client, key), weakref.WeakSet()

        async def work():
            tasks.add(asyncio.current_task())
            async with lock, lock:
                await (await lock.acquire()).release()

        for _ in range(50):
            await asyncio.create_task(work())
        gc.collect()
        assert len(tasks) <= 2

    run(main, any_server)


def test_mistaken_arguments_are_explained(form, key):
    async def main(client):
        with pytest.raises(TypeError, match="timeout"):
            form.RLock(client, key, timeout=5)
        with pytest.raises(TypeError, match="blocking_timeout"):
            await done(form.RLock(client, key).acquire(5))
        with pytest.raises(TypeError, match="cannot copy"):
            copy.copy(form.RLock(client, key))
        with pytest.raises(TypeError, match=r"lock\.read"):
            async with form.block(form.ReadWriteLock(client, key)):
                pass

    form.run(main)


@pytest.mark.parametrize("kind", ["Lock", "Semaphore"])
def test_lease_is_a_renewed_timeout(form, key, kind):
    async def main(client):
        def make(**options):
            return (
                form.Lock(client, key, **options)
                if kind == "Lock"
                else form.Semaphore(client, key, 1, **options)
            )

        for options in {"lease": 5, "timeout": 5}, {"lease": 5, "renew": False}, {"lease": 0}:
            with pytest.raises(ValueError, match="lease"):
                make(**options)
        async with form.block(make(lease=timedelta(minutes=5))) as lock:
            assert 200_000 < form.admin.pttl(lock.name) <= 300_000
            assert lock.timeout == 300 and lock._arl_options.renewed

    form.run(main)


# ---- situations from public bug reports against other libraries ----


def test_reentry_does_not_overwrite_the_next_holder(form, key):
    """https://github.com/redisson/redisson/issues/84"""

    async def main(client):
        lock = form.RLock(client, key, lease=LONG)
        hold = await done(lock.acquire())
        form.admin.set(key, "next holder")
        await is_free(lock)  # sends no command, so the loss is still unknown
        with pytest.raises(LockLostError):
            await done(hold.fence())
        for method in lock.acquire, lock.release:
            with pytest.raises(LockLostError):
                await done(method())
        assert form.admin.getdel(key) == b"next holder"

    form.run(main)


def test_an_interrupted_acquire_leaves_no_renewed_key(aio, key):
    """https://github.com/redisson/redisson/issues/7272"""

    async def main(client):
        lock, other = (RLock(each, key, lease=LONG) for each in (client, aio.client()))
        for steps in range(15):
            await take_turns([lock], rounds=1)
            task = asyncio.create_task(lock.acquire())
            await iterations(steps)
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await (await task).release()
            async with other:
                assert stats(client)["held_now"] == 0

    aio.run(main)
