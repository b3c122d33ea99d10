"""Situations from public bug reports against the counterparts of RLock, MultiLock and ReadWriteLock.

Each client has a connection and a place in the queue of its own, like another process.
"""

import asyncio
import contextlib
import uuid

import pytest
from support.exclusion import assert_exclusive
from support.forms import Form, done
from support.waiting import aeventually, iterations

from aioredlock_c import LockLostError, MultiLock, ReadWriteLock, RLock, stats

SHORT, LONG = 0.4, 600  # leases in seconds; a test would time out before a leaked long one ends
READER = ":arl-readers:" + "?" * 32


@pytest.fixture
def aio(any_server):
    return Form(False, any_server)


async def is_free(lock):
    hold = await done(lock.acquire(blocking=False))
    if hold is not None:
        await done(hold.release())
    return hold is not None


async def outlast_a_lease(form, key):
    form.admin.set(f"{key}-timer", 1, px=int(SHORT * 1200))
    await aeventually(lambda: not form.admin.exists(f"{key}-timer"))


async def queued(form, pattern):
    await aeventually(lambda: form.admin.keys(f"{pattern}:arl-queue"))


async def take_turns(locks, rounds=5):
    inside = []

    async def work(lock):
        for _ in range(rounds):
            async with lock:
                inside.append(lock)
                await lock.redis.ping()
                assert_exclusive(len(inside) == 1)
                inside.pop()

    await asyncio.gather(*map(work, locks))


# ---- RLock ----


def test_reentry_through_another_object(form, key):
    """https://github.com/tox-dev/filelock/issues/282"""

    async def main(client):
        async with form.block(form.RLock(client, key)):
            assert await is_free(form.RLock(client, key))
            assert form.admin.exists(key)

    form.run(main)


def test_tasks_that_share_an_object_do_not_reenter(aio, key):
    """https://github.com/rsalesc/rbx/issues/661, about filelock's AsyncFileLock"""
    aio.run(lambda client: take_turns([RLock(client, key)] * 3))


def test_release_by_another_thread_or_task(form, key):
    """https://github.com/tox-dev/filelock/issues/230"""

    async def main(client):
        lock = form.RLock(client, key)
        hold = await form.elsewhere(lock.acquire)
        assert not await is_free(lock)
        await done(hold.release())
        assert await is_free(lock)

    form.run(main)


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


# ---- MultiLock ----


def names(key, count=3):
    return [f"{key}-{number}" for number in range(count)]


def test_two_clients_want_the_same_keys(aio, key):
    """https://github.com/redisson/redisson/issues/467"""
    aio.run(
        lambda client: take_turns(
            [MultiLock(each, names(key), lease=LONG) for each in (client, aio.client())]
        )
    )


def test_many_contenders_do_not_deadlock(aio, key):
    """https://github.com/redisson/redisson/issues/4050"""
    a, b, c = names(key)
    orders = [a, b], [b, c], [c, a], [c, b, a]
    aio.run(
        lambda _: take_turns([MultiLock(aio.client(), order, lease=LONG) for order in orders] * 3, rounds=2)
    )


def test_more_than_three_keys(aio, key):
    """https://github.com/redisson/redisson/issues/631"""

    async def main(client):
        lock = MultiLock(client, names(key, 20), lease=LONG)
        async with RLock(aio.client(), f"{key}-5"):
            waiter = asyncio.create_task(lock.acquire())
            await queued(aio, f"{key}-5")
        hold = await waiter
        assert aio.admin.exists(*lock.names) == 20
        await hold.release()

    aio.run(main)


def test_a_timeout_of_zero_acquires_free_keys(form, key):
    """https://github.com/redisson/redisson/issues/4033"""

    async def main(client):
        async with form.block(form.MultiLock(client, names(key), blocking_timeout=0)):
            assert form.admin.exists(*names(key)) == 3

    form.run(main)


@pytest.mark.wall_clock
def test_a_wait_longer_than_the_lease(aio, key):
    """https://github.com/redisson/redisson/issues/624"""

    async def main(client):
        lock = MultiLock(client, names(key), lease=SHORT, blocking_timeout=30)
        async with RLock(aio.client(), f"{key}-2"):
            waiter = asyncio.create_task(lock.acquire())
            await queued(aio, f"{key}-2")
            await outlast_a_lease(aio, key)
        hold = await waiter
        assert_exclusive(aio.admin.exists(*names(key)) == 3 or not hold.is_locked())
        await hold.release()

    aio.run(main)


# ---- ReadWriteLock ----


def test_waiting_readers_enter_together(aio, key):
    """https://github.com/redisson/redisson/issues/1542 and https://github.com/aio-libs/aiorwlock/pull/60"""

    async def main(client):
        locks = [ReadWriteLock(aio.client(), key, lease=LONG) for _ in range(2)]
        async with ReadWriteLock(client, key).write:
            readers = asyncio.gather(*(lock.read.acquire() for lock in locks * 3))
            await aeventually(lambda: aio.admin.llen(f"{key}:arl-turn:arl-queue") == 2)
        for hold in await readers:
            await hold.release()

    aio.run(main)


def test_an_inner_read_does_not_release_the_write_lock(form, key):
    """https://github.com/redisson/redisson/issues/891"""

    async def main(client):
        lock = form.ReadWriteLock(client, key)
        async with form.block(lock.write):
            assert await is_free(lock.read)
            assert not await is_free(form.ReadWriteLock(form.client(), key).read)

    form.run(main)


def test_reentry_does_not_shorten_the_lease(form, key):
    """https://github.com/redisson/redisson/issues/1110"""

    async def main(client):
        outer, inner = (form.ReadWriteLock(client, key, lease=lease) for lease in (LONG, SHORT))
        async with form.block(outer.write), form.block(inner.write):
            assert form.admin.ttl(key) > LONG / 2

    form.run(main)


def test_a_writer_reads_while_another_writer_waits(aio, key):
    """https://github.com/harlowja/fasteners/issues/86"""

    async def main(client):
        lock, other = (ReadWriteLock(each, key, lease=LONG) for each in (client, aio.client()))
        async with lock.write:
            waiter = asyncio.create_task(other.write.acquire())
            await queued(aio, f"{key}:arl-turn")
            async with lock.read:
                assert not waiter.done()
        await (await waiter).release()

    aio.run(main)


def test_a_cancelled_writer_lets_readers_in(aio, key):
    """https://github.com/sgl-project/sglang/pull/31657"""

    async def main(_):
        first, second, third = (ReadWriteLock(aio.client(), key, lease=LONG) for _ in range(3))
        async with first.read:
            writer = asyncio.create_task(second.write.acquire())
            await queued(aio, key + READER)
            reader = asyncio.create_task(third.read.acquire())
            await queued(aio, f"{key}:arl-turn")
            writer.cancel()
            await (await reader).release()

    aio.run(main)


@pytest.mark.wall_clock
def test_live_readers_are_renewed_and_dead_ones_are_not(aio, key):
    """https://github.com/redisson/redisson/issues/1604 and https://github.com/redisson/redisson/pull/7098"""

    async def main(client):
        lock, other = ReadWriteLock(client, key, lease=SHORT), ReadWriteLock(aio.client(), key)
        holds = await asyncio.gather(*(lock.read.acquire() for _ in range(20)))
        dead = uuid.uuid4()  # the keys that a killed reader leaves
        aio.admin.set(f"{key}:arl-readers:{dead.hex}", str(dead), px=int(SHORT * 1000))
        aio.admin.sadd(f"{key}:arl-readers", dead.hex)
        await outlast_a_lease(aio, key)
        assert_exclusive(not await is_free(other.write) or not any(hold.is_locked() for hold in holds))
        await asyncio.gather(*(hold.release() for hold in holds))
        assert await is_free(other.write)

    aio.run(main)
