"""A lock with a timeout follows the server, whatever others do to its key."""

import asyncio

import pytest
import redis.exceptions
from support.clients import client_of
from support.exclusion import assert_exclusive
from support.forms import done
from support.losing import LONG_LEASE, skip_time
from support.waiting import aeventually, eventually

from aioredlock_c import Lock, LockLostError, Relay, _core, aclose, stats, testing

HOUR = 3600


async def hold(client, key, **options):
    """Acquire in another task, so that the caller can wait for the key without a self-deadlock."""
    lock = Lock(client, key, **{"timeout": HOUR, **options})
    assert await asyncio.create_task(lock.acquire())
    return lock


@pytest.mark.wall_clock
@pytest.mark.parametrize("change", [("PEXPIRE", 60_000), ("PERSIST",)], ids=lambda change: change[0])
def test_the_hold_follows_an_extension_from_outside(run, server, key, change):
    async def main(client):
        async with Lock(client, key, timeout=1.5) as lock:
            assert await client.execute_command(change[0], key, *change[1:])
            await aeventually(lambda: lock.remaining() > 30)
            assert await client.pttl(key) < 60_000
        assert not await client.exists(key)

    run(main, server)


def test_the_hold_follows_a_shorter_ttl(run, server, key):
    async def main(client):
        lock = await hold(client, key)
        await client.expire(key, 100)
        await lock.extend(200, replace_ttl=True)
        assert 100 < lock.remaining() < 200
        await lock.release()

    run(main, server)


def test_the_key_is_left_to_the_server_at_the_limit(run, any_server, key):
    async def main(client):
        lock = await hold(client, key, timeout=LONG_LEASE)
        assert any_server.admin().expire(key, HOUR)
        skip_time(LONG_LEASE)  # no check sees the extension
        assert not lock.is_locked()
        assert_exclusive(not await Lock(client, key, timeout=1).acquire(blocking=False))
        assert await client.delete(key)

    run(main, any_server)


@pytest.mark.parametrize("relayed", [False, True])
def test_a_single_attempt_behind_a_local_holder_checks_the_server(run, server, key, relayed):
    async def main(client):
        sender = Relay(client.execute_command, retries=True) if relayed else client
        first, second = await hold(sender, key), Lock(sender, key, timeout=HOUR)
        assert not await second.acquire(blocking=False)
        await client.delete(key)
        assert await second.acquire(blocking=False)
        assert not first.is_locked()
        await second.release()

    run(main, server)


@pytest.mark.wall_clock
@pytest.mark.parametrize("timeout", [HOUR, None])
@pytest.mark.parametrize("local", [False, True])
def test_a_waiter_sees_a_deletion(run, any_server, key, local, timeout):
    async def main(client):
        async with client_of(any_server) as other:
            holder, waiter = await hold(client if local else other, key), Lock(client, key, timeout=timeout)
            waiting = asyncio.create_task(waiter.acquire())
            await aeventually(lambda: stats(client)["waiting_now" if local else "queued_now"])
            await client.delete(key)
            assert await asyncio.wait_for(waiting, 2.5)
            assert timeout is None or waiter.remaining() > 0.9 * HOUR
            assert not await holder.owned()
            await waiter.release()

    run(main, any_server)


@pytest.mark.wall_clock
def test_a_waiter_makes_a_last_attempt(run, server, key):
    async def main(client):
        async with client_of(server) as other:
            await hold(other, key)
            waiter = Lock(client, key, timeout=HOUR)
            assert_exclusive(not await waiter.acquire(blocking=False))  # connects
            waiting = asyncio.create_task(waiter.acquire(blocking_timeout=0.38))
            await aeventually(lambda: stats(client)["queued_now"])
            server.admin().delete(key)
            assert await waiting
            await waiter.release()

    run(main, server)


def test_only_waiters_behind_a_timed_lock_poll_often(run, server, key):
    async def main(client):
        queue = f"{key}:arl-queue"
        for renew in (False, True):
            async with Lock(client, key, timeout=HOUR, renew=renew):
                pause_ms = await client.eval(
                    _core._scripts()["QUEUE"][0], 2, key, queue, "JOIN", "x", "0", 1000
                )
                assert pause_ms > 60_000 if renew else pause_ms == 400

    run(main, server)


@pytest.mark.mutual_exclusion
def test_a_taken_key_is_not_handed_off(run, server, key):
    async def main(client):
        first, second = await hold(client, key), Lock(client, key, timeout=HOUR)
        waiting = asyncio.create_task(second.acquire())
        await aeventually(lambda: stats(client)["waiting_now"])
        await client.set(key, "another holder")
        with pytest.raises(redis.exceptions.LockNotOwnedError):
            await first.release()
        assert await client.get(key) == b"another holder"
        assert not waiting.done()
        await client.delete(key)
        assert await waiting
        await second.release()

    run(main, server)


@pytest.mark.slow
def test_a_loss_is_reported_without_any_call(run, any_server, key):
    async def main(client):
        losses = []
        lock = await hold(client, key, on_lost=lambda *loss: losses.append(loss))
        await client.set(key, "another holder")
        await aeventually(lambda: losses, timeout=20)
        assert not lock.is_locked()
        assert await client.delete(key)

    run(main, any_server)


def test_the_test_double_reports_ttls_and_accepts_binary_names(run):
    async def main():
        with testing.server() as memory:
            lock = await hold(Relay(print), "job", timeout=100)
            await memory.pass_time(50)
            assert 10 < lock.remaining() < 50 and memory.holds(b"job")
            await memory.pass_time(51)
            assert not lock.is_locked() and not memory.holds("job")

            assert await memory._execute("SET", b"\xff\0", b"token", b"NX", b"PX", b"60000")
            assert memory.holds("\udcff\0") and memory.holds(b"\xff\0")

    run(main)


def outlive_lease(admin, lock, key):
    """Let the lease lapse while the key lives on. The server delays every check until then."""
    admin.pipeline().expire(key, HOUR).execute_command("CLIENT PAUSE", 30_000, "WRITE").execute()
    try:
        eventually(lambda: not lock.is_locked())
    finally:
        admin.execute_command("CLIENT UNPAUSE")


@pytest.mark.wall_clock
@pytest.mark.parametrize("ending", ["release", "exit", "abandon"])
def test_a_lapsed_hold_frees_its_key_on_request(form, key, ending):
    async def main(client):
        lock = form.Lock(client, key, timeout=0.5)
        with pytest.raises(redis.exceptions.LockError):
            async with form.block(lock):
                outlive_lease(form.admin, lock, key)
                if ending == "release":
                    with pytest.raises(LockLostError):
                        await done(lock.release())
                elif ending == "abandon":
                    lock._arl_hold.abandon()
                if ending != "exit":
                    await aeventually(lambda: not form.admin.exists(key))
                    await done(lock.release())
        await aeventually(lambda: not form.admin.exists(key))

    form.run(main)


@pytest.mark.wall_clock
@pytest.mark.parametrize("detached", [False, True])
def test_a_lapsed_hold_is_released_by_a_later_session(run, server, key, monkeypatch, detached):
    async def main(client):
        lock = await hold(client, key, timeout=0.5)
        outlive_lease(server.admin(), lock, key)
        await aclose(client)
        monkeypatch.setattr("aioredlock_c._session.session.owner_label", lambda: b"another:1")
        if detached:
            lock._arl_hold.detach()
        with pytest.raises(redis.exceptions.LockError):
            await lock.release()

    run(main, server)
    assert server.admin().delete(key) == detached


@pytest.mark.wall_clock
def test_a_waiter_learns_that_the_lock_has_become_timed(run, server, key):
    async def main(client):
        async with client_of(server) as second, client_of(server) as third:
            renewed = await hold(client, key, timeout=None)
            timed = asyncio.create_task(hold(second, key))
            await aeventually(lambda: stats(second)["queued_now"])
            waiting = asyncio.create_task(hold(third, key))
            await aeventually(lambda: stats(third)["queued_now"])
            await renewed.release()
            await timed
            await client.delete(key)
            await (await asyncio.wait_for(waiting, 2.5)).release()

    run(main, server)


@pytest.mark.wall_clock
def test_a_single_attempt_behind_a_local_holder_does_not_wait_out_a_stall(form, key):
    async def main(client):
        other = form.Lock(client, key, timeout=HOUR)
        async with form.block(form.Lock(client, key, timeout=HOUR)):
            form.admin.execute_command("CLIENT PAUSE", 30_000, "WRITE")
            try:
                attempt = form.elsewhere(lambda: other.acquire(blocking=False))
                assert_exclusive(not await asyncio.wait_for(attempt, 3))
            finally:
                form.admin.execute_command("CLIENT UNPAUSE")

    form.run(main)
