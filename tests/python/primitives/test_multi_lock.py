"""MultiLock: all keys or none, in one order."""

import asyncio

import pytest
import redis
from support.clients import client_of
from support.contending import LONG, SHORT, outlast_a_lease, queued, take_turns
from support.exclusion import assert_exclusive
from support.forms import done
from support.waiting import aeventually

from aioredlock_c import LockLostError, MultiLock, Relay, RLock, aclose, stats

pytestmark = pytest.mark.portable


@pytest.fixture
def names(key):
    return [f"{key}-{letter}" for letter in "abc"]


@pytest.mark.parametrize("wait", [{"blocking": False}, {"blocking_timeout": 0.2}], ids=str)
@pytest.mark.wall_clock
def test_giving_up_leaves_no_key(form, names, wait):
    async def main(client):
        async with form.block(form.Lock(form.client(), names[1])):
            assert_exclusive(
                await form.elsewhere(lambda: form.MultiLock(client, names).acquire(**wait)) is None
            )
            assert not form.admin.exists(names[0], names[2])
            assert stats(client)["given_up"] == 1

    form.run(main)


@pytest.mark.mutual_exclusion
def test_a_waiter_keeps_only_earlier_keys_and_checks_them_again(form, names):
    async def main(client):
        other, lost = form.client(), []
        first, second = (form.Lock(other, name) for name in names[:2])
        await done(second.acquire())
        lock = form.MultiLock(client, reversed(names), lease=300, on_lost=lambda *call: lost.append(call))
        waiter = form.elsewhere(lock.acquire)
        await aeventually(lambda: stats(client)["queued_now"] and not form.admin.exists(names[2]))
        assert form.admin.delete(names[0])
        await done(first.acquire())
        await done(second.release())
        await aeventually(lambda: waiter.done() or form.admin.exists(f"{names[0]}:arl-queue"))
        assert not waiter.done()
        await done(first.release())
        await done((await waiter).release())
        assert not lost and stats(client)["lost"] == 0

    form.run(main)


def test_a_waiter_waits_for_each_key_in_turn(aio, names):
    async def main(client):
        holds = [await RLock(aio.client(), name, lease=LONG).acquire() for name in names]
        waiter = asyncio.create_task(MultiLock(client, names, lease=LONG).acquire())
        for name, hold in zip(names, holds, strict=True):
            await aeventually(lambda name=name: waiter.done() or aio.admin.exists(f"{name}:arl-queue"))
            assert not waiter.done()
            await hold.release()
        await (await waiter).release()

    aio.run(main)


@pytest.mark.mutual_exclusion
def test_opposite_orders_do_not_deadlock(run, any_server, names):
    async def main():
        inside = set()

        async def transfer(pair):
            async with client_of(any_server) as client:
                for _ in range(6):
                    async with MultiLock(client, pair):
                        assert inside.isdisjoint(pair)
                        inside.update(pair)
                        await client.ping()
                        inside.difference_update(pair)

        await asyncio.gather(*(transfer([a, b]) for a in names for b in names))

    run(main)


def test_one_lost_key_ends_the_hold_and_the_others_stay(form, names, caplog):
    async def main(client):
        with pytest.raises(LockLostError, match=names[1]):
            async with form.block(form.MultiLock(client, names)) as hold:
                form.admin.delete(names[1])
                with pytest.raises(LockLostError):
                    await done(hold.fence(names[1]))
                assert hold.remaining() == 0 and form.admin.exists(*names) == 2
        assert not form.admin.exists(*names)
        assert stats(client)["lost"] == 1
        await aeventually(lambda: caplog.text.count(f"{names[1]}' was lost") == 1)

    form.run(main)


def test_a_nested_lock_takes_and_releases_only_the_missing_keys(form, names):
    async def main(client):
        async with form.block(form.RLock(client, names[1])) as outer:
            async with form.block(form.MultiLock(client, names)):
                assert form.admin.exists(*names) == 3
            form.admin.set(names[2], "somebody else")
            assert await done(form.MultiLock(client, names).acquire(False)) is None
            form.admin.delete(names[2])
            assert outer.is_locked() and form.admin.exists(*names) == 1
        assert not form.admin.exists(*names)

    form.run(main)


def test_names_are_checked(form, names):
    async def main(client):
        for value, error in (("ab", TypeError), (5, TypeError), ([None], TypeError), ([], ValueError)):
            with pytest.raises(error, match="name"):
                form.MultiLock(client, value)
        async with form.block(form.MultiLock(client, [*names, names[0].encode()])) as hold:
            for name in None, "another":
                with pytest.raises(ValueError, match="name must be one of"):
                    await done(hold.fence(name))
            assert await done(hold.fence(names[0])) < await done(hold.fence(names[0]))

    form.run(main)


@pytest.mark.mutual_exclusion
def test_a_reentered_key_is_checked_too(form, names):
    async def main(client):
        with pytest.raises(LockLostError):
            async with form.block(form.RLock(client, names[0], lease=300)):
                form.admin.delete(names[0])
                async with form.block(form.MultiLock(client, names)):
                    pytest.fail("entered without the first key")

    form.run(main)


def test_a_reentered_key_that_is_lost_is_raised_although_another_is_busy(aio, names):
    async def main(client):
        outer = await RLock(client, names[0], lease=LONG).acquire()
        aio.admin.delete(names[0])
        aio.admin.set(names[1], "somebody else")
        for call in outer.fence, lambda: MultiLock(client, names).acquire(False), outer.release:
            with pytest.raises(LockLostError, match="deleted"):
                await call()
        aio.admin.delete(names[1])

    aio.run(main)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_silence_after_the_first_key_is_not_reported_as_busy(run, any_server, names):
    async def main(client):
        async def execute(*command):
            if names[1].encode() in command:
                await asyncio.Event().wait()
            return await client.execute_command(*command)

        relay = Relay(execute)
        with pytest.raises((redis.TimeoutError, redis.ConnectionError)):
            await MultiLock(relay, names[:2], lease=2).acquire(blocking_timeout=0.5)
        await aclose(relay)

    run(main, any_server)


# ---- situations from public bug reports against other libraries ----


def numbered(key, count=3):
    return [f"{key}-{number}" for number in range(count)]


def test_many_contenders_do_not_deadlock(aio, key):
    """https://github.com/redisson/redisson/issues/4050"""
    a, b, c = numbered(key)
    orders = [a, b], [b, c], [c, a], [c, b, a]
    aio.run(
        lambda _: take_turns([MultiLock(aio.client(), order, lease=LONG) for order in orders] * 3, rounds=2)
    )


def test_more_than_three_keys(aio, key):
    """https://github.com/redisson/redisson/issues/631"""

    async def main(client):
        lock = MultiLock(client, numbered(key, 20), lease=LONG)
        async with RLock(aio.client(), f"{key}-5"):
            waiter = asyncio.create_task(lock.acquire())
            await queued(aio, f"{key}-5")
        hold = await waiter
        assert aio.admin.exists(*lock.names) == 20
        await hold.release()

    aio.run(main)


@pytest.mark.wall_clock
def test_a_wait_longer_than_the_lease(aio, key):
    """https://github.com/redisson/redisson/issues/624"""

    async def main(client):
        lock = MultiLock(client, numbered(key), lease=SHORT, blocking_timeout=30)
        async with RLock(aio.client(), f"{key}-2"):
            waiter = asyncio.create_task(lock.acquire())
            await queued(aio, f"{key}-2")
            await outlast_a_lease(aio, key)
        hold = await waiter
        assert_exclusive(aio.admin.exists(*numbered(key)) == 3 or not hold.is_locked())
        await hold.release()

    aio.run(main)
