"""RLock, MultiLock and ReadWriteLock under testing.server() and fakeredis."""

import asyncio

import pytest
import redis
from support.forms import done
from support.waiting import aeventually

import aioredlock_c
from aioredlock_c import LockLostError, ReadWriteLock, testing

KINDS = {
    "RLock": lambda api, client=None, **options: api.RLock(client, "x", **options),
    "MultiLock": lambda api, client=None, **options: api.MultiLock(client, ["a", "x", "z"], **options),
    "read": lambda api, client=None, **options: api.ReadWriteLock(client, "x", **options).read,
    "write": lambda api, client=None, **options: api.ReadWriteLock(client, "x", **options).write,
}


@pytest.fixture(params=KINDS)
def make(request):
    return KINDS[request.param]


@pytest.fixture
def locks():
    with testing.server() as server:
        yield server


def test_busy_down_and_free(form, locks, make):
    async def main(_):
        lock = make(form, blocking_timeout=70)  # longer than the test may take
        locks.take("x")
        assert await done(lock.acquire()) is None
        assert not any(map(locks.holds, "axz"))
        locks.free("x")
        locks.down()
        with pytest.raises(redis.ConnectionError):
            await done(lock.acquire())
        locks.up()
        async with form.block(make(form)), form.block(lock):
            assert locks.holds("x")
        assert not locks.holds("x")

    form.run(main)


@pytest.mark.parametrize("action", ["take", "free"])
def test_a_loss_is_reported_without_delay(form, locks, make, action):
    async def main(_):
        lost = []
        with pytest.raises(LockLostError):
            async with form.block(make(form, lease=600, on_lost=lambda *details: lost.append(details))):
                getattr(locks, action)("x")
                assert not locks.holds("x")
                await aeventually(lambda: lost)

    form.run(main)


def test_leases_are_renewed_until_an_outage(form, locks, make):
    async def main(_):
        pass_time = locks.pass_time_sync if form.threaded else locks.pass_time
        with pytest.raises(LockLostError, match="expired"):
            async with form.block(make(form)) as hold:
                await done(pass_time(100))
                assert hold.is_locked() and locks.holds("x")
                locks.down()
                await done(pass_time(11))
                assert not hold.is_locked() and not locks.holds("x")

    form.run(main)


def test_held_returns_when_all_steps_are_done(run, locks, make, monkeypatch):
    monkeypatch.setattr(testing, "sleep", lambda seconds: asyncio.sleep(0))  # as on a very slow machine

    async def main():
        lock = make(aioredlock_c)
        acquire = asyncio.create_task(lock.acquire())
        await locks.held("x")
        await acquire.result().release()

    run(main)


def test_waiters_give_up_as_time_passes(run, locks, make):
    async def main():
        async with ReadWriteLock(None, "x").write:
            waiter = asyncio.create_task(make(aioredlock_c).acquire(blocking_timeout=30))
            await locks.pass_time(10)
            assert not waiter.done()
            await locks.pass_time(21)
            assert waiter.result() is None

    run(main)


def test_take_can_simulate_a_reader(run, locks):
    async def main():
        lock = ReadWriteLock(None, "x")
        async with lock.read:
            locks.take("x", read=True)
            assert await asyncio.create_task(lock.write.acquire(blocking_timeout=70)) is None
        writer = asyncio.create_task(lock.write.acquire())
        await locks.pass_time(1)
        assert not locks.holds("x") and not writer.done()
        locks.free("x")
        hold = await writer
        assert await hold.fence() < await hold.fence()
        locks.take("x", read=True)
        with pytest.raises(LockLostError):
            await hold.release()

    run(main)


@pytest.mark.parametrize("keys", [1, 2])
def test_an_unknown_script_is_refused(run, locks, keys):
    with pytest.raises(redis.ResponseError, match="unknown script"):
        run(lambda: locks._execute("EVAL", "return 1", keys, "a", "b", "c"))


def test_fakeredis(form, make):
    fakeredis = pytest.importorskip("fakeredis")
    pytest.importorskip("lupa")

    async def main(_):
        client = (fakeredis.FakeRedis if form.threaded else fakeredis.FakeAsyncRedis)(
            server=fakeredis.FakeServer()
        )
        async with form.block(make(form, client)):
            assert await form.elsewhere(lambda: form.ReadWriteLock(client, "x").write.acquire(False)) is None
        assert await done(client.keys()) == []

    form.run(main)
