"""Slow links, rate limiters and stalls on real servers. tests/core/test_overload.c has the exact timing."""

import asyncio
import gc
import time
import weakref

import pytest
import redis
from support import fixtures
from support.exclusion import assert_exclusive
from support.proxied import connect_locks, proxy_before, via
from support.proxy import Proxy
from support.scripted_server import GOOD, Pause, ScriptedServer
from support.waiting import aeventually, iterations, other_tasks_ended

from aioredlock_c import Lock, Redisson, Relay, aclose, stats, sync, watch_locks


class SlowLink(Proxy):
    """Carries 100 kB of commands per second."""

    async def _requests(self, link, rest):
        arrived = bytes(rest)
        rest.clear()
        for start in range(0, len(arrived), 2000):
            piece = arrived[start : start + 2000]
            await asyncio.sleep(len(piece) / 100_000)
            rest += piece
            await super()._requests(link, rest)
        return True


own_server = fixtures.own_server


@pytest.mark.slow
@pytest.mark.wall_clock
def test_a_burst_on_a_slow_link_keeps_connection_and_leases(run, any_server, key):
    async def work(client, number):
        async with Redisson(client, f"{key}-{number}", ex=60) as lock:
            return lock is not None

    async def main():
        async with via(link, socket_timeout=1) as client:
            async with Lock(client, key, timeout=2, renew=True, stall_limit=0):
                assert all(await asyncio.gather(*(work(client, number) for number in range(800))))
            assert stats(client)["renewals"] > 2

    with SlowLink(any_server.host, any_server.port) as link:
        run(main)
        assert link.opened == 1


@pytest.mark.portable
@pytest.mark.wall_clock
@pytest.mark.parametrize("iterations_between", range(1, 5))
@pytest.mark.slow
def test_a_loop_that_is_blocked_repeatedly_keeps_its_connection(run, any_server, key, iterations_between):
    """The first stall defers the timer. Replies that arrive during later stalls must not count as a timeout."""

    async def cycle(client, stop):
        while not stop.is_set():
            async with Lock(client, key, blocking_timeout=0.2):
                pass

    async def main():
        async with via(proxy, socket_timeout=0.4) as client:
            stop = asyncio.Event()
            traffic = asyncio.create_task(cycle(client, stop))
            await aeventually(lambda: stats(client)["released"])
            for _ in range(4):
                time.sleep(0.5)
                await iterations(iterations_between)
            await iterations(10)
            stop.set()
            await traffic
            assert stats(client)["reconnects"] == 0

    with proxy_before(any_server) as proxy:
        proxy.delay = 0.01  # so that no reply arrives before the second stall has begun
        run(main)


@pytest.mark.portable
@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_loop_that_is_blocked_in_every_iteration_notices_a_silent_server(run, any_server, key):
    async def main():
        async with via(proxy, socket_timeout=0.4) as client:
            await connect_locks(client)
            proxy.swallow = True
            attempt = asyncio.create_task(Lock(client, key, blocking=False).acquire())
            for _ in range(20):
                await iterations(1)
                if attempt.done():
                    break
                time.sleep(0.25)
            assert attempt.done()
            assert isinstance(attempt.exception(), redis.TimeoutError)

    with proxy_before(any_server) as proxy:
        run(main)


def test_failed_acquires_cause_no_retry_storm(run, own_server):
    async def main(client):
        refused = []

        async def limiter(*command):
            if limited:
                refused.append(command[0])
                raise redis.ResponseError("rate limit exceeded")
            return await client.execute_command(*command)

        limited, relay = False, Relay(limiter)
        await connect_locks(relay)
        limited, began = True, time.monotonic()
        calls = (Lock(relay, f"burst-{number}", timeout=60).acquire() for number in range(150))
        assert {str(error) for error in await asyncio.gather(*calls, return_exceptions=True)} == {
            "rate limit exceeded"
        }
        await aeventually(lambda: len(refused) >= 150 + 10)
        assert len(refused) <= 150 + 9 + 5 * (time.monotonic() - began)
        limited = False
        async with Lock(relay, "burst-149", blocking=False):  # its old token still waits for the budget
            pass
        # On a busy machine, the other releases would outlast the loop, and cause a warning in a later test.
        await aclose(relay)
        await other_tasks_ended()

    run(main, own_server)


@pytest.mark.wall_clock
def test_releases_end_when_the_key_has_expired(run, own_server):
    async def main(client):
        await client.ping()  # connects before the short lease begins
        lock = Lock(client, "job", timeout=0.5)
        await lock.acquire()
        session = lock._arl_hold.session
        await client.config_set("min-replicas-to-write", 1)
        await lock.release()
        await aeventually(session._is_idle)

    run(main, own_server)


@pytest.mark.wall_clock
def test_a_key_that_expires_while_its_release_is_rejected_is_no_loss(run):
    """The late grant makes the engine keep trying for half a second after the key has expired."""

    def script(asked):
        if asked.verb == "TRY":
            return [Pause(0.5), GOOD["TRY"]]
        if asked.verb != "RELEASE":
            return GOOD[asked.verb]
        has_expired = asked.at > server.of("TRY")[0].at + 1.2
        return b":-1\r\n" if has_expired else b"-NOREPLICAS Not enough good replicas to write.\r\n"

    async def main(client):
        lock = Lock(client, "job", timeout=1.2)
        assert await lock.acquire()
        await lock.release()
        assert stats(client)["lost"] == 0

    with ScriptedServer(script) as server:
        run(main, server)


@pytest.mark.wall_clock
@pytest.mark.parametrize("call", [Lock.release, Lock.reacquire])
def test_blocking_timeout_limits_only_the_acquire(run, any_server, key, call):
    async def main():
        async with via(proxy, socket_timeout=30) as client:
            lock = Lock(client, key, timeout=30, blocking_timeout=0.3)
            await connect_locks(client)
            assert await lock.acquire()
            proxy.delay = 0.6
            await call(lock)
            existed = any_server.admin().delete(key)
            assert_exclusive(existed or not lock.is_locked(), "a lock is held without its key")
            assert existed == lock.is_locked() == (call is Lock.reacquire)

    with proxy_before(any_server) as proxy:
        run(main)


@pytest.mark.slow
def test_a_release_in_an_outage_finishes_in_the_background(run, any_server, key, caplog):
    names, events = [f"{key}-{form}" for form in ("call", "block", "sync")], []

    async def main():
        async with via(proxy) as client:
            called = Lock(client, names[0], timeout=3600)
            threaded = sync.Lock(sync_client, names[2], timeout=100, thread_local=False)
            assert await called.acquire() and await asyncio.to_thread(threaded.acquire)
            async with Lock(client, names[1], timeout=3600):
                proxy.refuse()
                proxy.cut()
                others = asyncio.gather(called.release(), asyncio.to_thread(threaded.release))
            await others
            assert any_server.admin().exists(*names) == 3
            proxy.accept()
            await aeventually(lambda: not any_server.admin().exists(*names))

    stop = watch_locks(events.append)
    try:
        with proxy_before(any_server) as proxy, redis.Redis.from_url(proxy.url) as sync_client:
            run(main)
    finally:
        stop()
    assert sum("in the background" in message for message in caplog.messages) == 3
    assert [event.outcome for event in events if event.phase == "hold"] == ["unconfirmed"] * 3


@pytest.mark.slow
@pytest.mark.wall_clock
def test_each_lock_reports_the_error_about_its_own_key(run, own_server):
    async def main(client):
        raised = weakref.WeakSet()

        async def execute(*command):
            if not failing:
                return await client.execute_command(*command)
            name = command[1 if command[0] == "SET" else 3].decode()
            error = redis.ResponseError(f"{'NOPERM' if name == 'other' else 'OOM'} about {name}")
            raised.add(error)
            raise error

        failing, relay, losses, others = False, Relay(execute), [], 0
        holder = Lock(relay, "holder", timeout=1, renew=True, on_lost=lambda _, error: losses.append(error))
        await holder.acquire()
        failing = True
        waiter = asyncio.create_task(Lock(relay, "waiter", blocking_timeout=0.5).acquire())
        while not (losses and waiter.done() and others > 200):
            with pytest.raises(redis.ResponseError, match="about other"):
                await Lock(relay, "other").acquire()
            others += 1
        assert "about waiter" in str(waiter.exception())
        assert "about holder" in str(losses[0])
        gc.collect()
        assert len(raised) < 50, "the session keeps errors that no lock can raise"
        failing = False
        await connect_locks(relay)
        await aeventually(lambda: gc.collect() >= 0 and len(raised) <= 4)  # this test refers to some

    run(main, own_server)
