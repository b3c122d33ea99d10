"""An unreachable or unresponsive server causes an error within the client's limits, never a "not acquired"."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis.asyncio
from conftest import Run
from redis.asyncio.retry import Retry
from redis.backoff import ConstantBackoff, NoBackoff
from redis.exceptions import ConnectionError, TimeoutError
from support.clients import close_client, free, held_by_another, value_of
from support.exclusion import as_violation, assert_exclusive, assert_owns
from support.programs import run_clean
from support.proxied import SLACK, connect_locks, proxy_before, via
from support.proxy import Proxy
from support.scripted_server import CLOSE, GOOD, RESET, ScriptedServer
from support.servers import Server
from support.waiting import HANG_TIMEOUT, aeventually, eventually
from transport.test_clients import client_class, each_library, errors_of

import aioredlock_c
from aioredlock_c import Redisson, sync

BEFORE = -1  # the command does not reach the server
ONCE = Retry(NoBackoff(), 0)


@pytest.fixture
def proxy(any_server: Server) -> Iterator[Proxy]:
    with proxy_before(any_server) as proxy:
        yield proxy


# ---- when the client's retries are exhausted ----


@pytest.mark.parametrize("retries", [0, 3])
@pytest.mark.wall_clock
def test_a_wait_with_a_retry_count_lasts_as_long_as_the_clients_retries(
    run: Run, key: str, retries: int
) -> None:
    async def main() -> None:
        with ScriptedServer(lambda asked: GOOD[asked.verb], first=[RESET]) as server:
            async with via(server, retry=Retry(ConstantBackoff(0.1), retries)) as client:
                begin = time.monotonic()
                with pytest.raises(ConnectionError, match=key):
                    await Redisson(client, key=key).acquire()
                took = time.monotonic() - begin
                assert server.opened >= 2
                assert 0.1 * retries <= took < 0.1 * retries + SLACK

    run(main)


@pytest.mark.wall_clock
def test_a_server_that_never_replies_times_out_once(run: Run, key: str) -> None:
    """The call fails after 1.5 times the client's `socket_timeout`, however many retries the client has."""

    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            port, retry = silent.getsockname()[1], Retry(NoBackoff(), 10)
            async with redis.asyncio.Redis(port=port, socket_timeout=0.4, retry=retry) as client:
                begin = time.monotonic()
                with pytest.raises(TimeoutError, match=key):
                    await Redisson(client, key=key).acquire()
                assert time.monotonic() - begin < 0.6 + SLACK

    run(main)


@pytest.mark.parametrize("answer", [b"\x00garbage\r\n", RESET, CLOSE], ids=["garbage", "reset", "close"])
@pytest.mark.wall_clock
def test_reconnects_back_off_if_the_server_breaks_each_connection(run: Run, key: str, answer: object) -> None:
    async def main() -> None:
        with ScriptedServer(lambda asked: answer) as server:
            async with via(server, socket_timeout=0.4, retry=ONCE) as client:
                with pytest.raises(ConnectionError, match=f"{key}.*sent an unexpected reply"):
                    await Redisson(client, key=key).acquire()
                assert 2 <= server.opened <= 10

    run(main)


def test_a_server_that_starts_within_the_clients_retries_fails_no_call(
    run: Run, any_server: Server, proxy: Proxy, key: str
) -> None:
    async def main() -> None:
        proxy.refuse()
        later = threading.Timer(0.25, proxy.accept)
        later.start()
        async with via(proxy, retry=Retry(ConstantBackoff(0.1), 300)) as client:
            async with Redisson(client, key=key) as lock:
                assert lock.is_locked()
        later.join()

    run(main)


def test_all_waiters_fail_in_one_iteration(run: Run, any_server: Server, proxy: Proxy, key: str) -> None:
    async def main() -> None:
        held_by_another(any_server, key)
        iteration = 0
        ended: list[tuple[int, str]] = []

        async def wait() -> None:
            with pytest.raises(ConnectionError) as caught:
                await Redisson(client, key=key, retry_count=1000).acquire()
            ended.append((iteration, str(caught.value)))

        async with via(proxy, retry=Retry(NoBackoff(), 1)) as client:
            tasks = [asyncio.create_task(wait()) for _ in range(50)]
            await aeventually(lambda: proxy.of("TRY"))
            proxy.refuse()
            proxy.cut()
            while not all(task.done() for task in tasks):
                iteration += 1
                await asyncio.sleep(0)
            await asyncio.gather(*tasks)
        iterations = [at for at, _ in ended]
        assert max(iterations) - min(iterations) <= 1  # the counting task runs in the same iteration
        assert all(key in text for _, text in ended)
        free(any_server, key)

    run(main)


@pytest.mark.slow
def test_a_wait_without_a_limit_outlasts_an_outage(
    run: Run, any_server: Server, proxy: Proxy, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The outage is logged once, however many connection attempts fail, and so is its end."""

    async def main() -> None:
        proxy.refuse()
        async with via(proxy, retry=ONCE) as client:
            lock = Redisson(client, key=key, retry_count=None)
            task = asyncio.create_task(lock.acquire())
            with pytest.raises(ConnectionError, match=key):  # a retry count follows the client's policy
                await Redisson(client, key=key).acquire()
            await aeventually(lambda: "could not connect" in caplog.text)
            assert not task.done()
            proxy.accept()
            assert await task is True
            await lock.release()

    run(main)
    texts = [entry.getMessage() for entry in caplog.records if entry.levelno >= logging.WARNING]
    assert texts[0].startswith("could not connect to the lock server, still trying: Error 111")
    assert [text.partition(" after ")[0] for text in texts[1:]] == ["the lock server is back"]


def test_a_release_that_fails_is_completed_in_the_background(
    run: Run, any_server: Server, proxy: Proxy, key: str
) -> None:
    async def main() -> None:
        async with via(proxy, retry=ONCE) as client:
            lock = Redisson(client, key=key)
            assert await lock.acquire()
            proxy.refuse()
            proxy.cut()
            with pytest.raises(ConnectionError, match=key):
                await lock.release()
            assert not lock.is_locked()
            assert value_of(any_server, key) is not None
            proxy.accept()  # the release is retried until the lease ends
            await aeventually(lambda: value_of(any_server, key) is None, 3)

    run(main)


@pytest.mark.wall_clock
def test_a_release_ends_with_its_lease_at_the_latest(
    run: Run, any_server: Server, proxy: Proxy, key: str
) -> None:
    """The client would retry for longer, but the key has expired by then."""

    async def main() -> None:
        async with via(proxy, retry=Retry(ConstantBackoff(0.1), 1000), socket_timeout=30) as client:
            lock = Redisson(client, key=key, ex=0.6)
            assert await lock.acquire()
            proxy.refuse()
            proxy.cut()
            begin = time.monotonic()
            with contextlib.suppress(ConnectionError, TimeoutError):
                await lock.release()
            assert_exclusive(not lock.is_locked())
            assert time.monotonic() - begin < 0.6 + SLACK
        proxy.accept()

    run(main)


@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_failed_release_is_raised_unless_the_block_has_raised(
    run: Run, any_server: Server, proxy: Proxy, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    """If the block has raised, the failure is only logged."""

    async def leave(body: Exception | None) -> None:
        async with via(proxy, retry=ONCE) as client:
            async with Redisson(client, key=key, ex=1):
                proxy.refuse()
                proxy.cut()
                if body is not None:
                    raise body

    async def main() -> None:
        with pytest.raises(ConnectionError, match=key):
            await leave(None)
        proxy.accept()
        eventually(lambda: value_of(any_server, key) is None)
        caplog.clear()
        with pytest.raises(LookupError, match="from the block"):
            await leave(LookupError("from the block"))
        assert any(key in entry.getMessage() for entry in caplog.records if entry.levelno >= logging.WARNING)
        proxy.accept()
        eventually(lambda: value_of(any_server, key) is None)

    run(main)


@pytest.mark.wall_clock
def test_the_block_of_an_expired_lock_exits_without_waiting_for_the_server(
    run: Run, any_server: Server, proxy: Proxy, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with via(proxy, retry=Retry(ConstantBackoff(0.1), 1000)) as client:
            async with Redisson(client, key=key, ex=0.5) as lock:
                proxy.refuse()
                proxy.cut()
                with as_violation():
                    await aeventually(lambda: not lock.is_locked())
                begin = time.monotonic()
            assert time.monotonic() - begin < SLACK
            assert lock.remaining() == 0.0
        proxy.accept()

    run(main)
    assert key in caplog.text


# ---- silence ----


@pytest.mark.parametrize("when", ["in the handshake", "at the first try", "between tries"])
@pytest.mark.wall_clock
def test_a_server_that_stops_replying_fails_each_waiter(
    run: Run, any_server: Server, proxy: Proxy, key: str, when: str
) -> None:
    timeout = 0.4

    async def main() -> None:
        async with via(proxy, socket_timeout=timeout, socket_connect_timeout=timeout, retry=ONCE) as client:
            if when != "in the handshake":
                await connect_locks(client)
            if when == "between tries":
                held_by_another(any_server, key)
            else:
                proxy.swallow = True

            async def entering() -> None:
                async with Redisson(client, key=key) as lock:
                    assert_exclusive(lock is None)
                    pytest.fail("entered without the lock")

            waiting = Redisson(client, key=key, retry_count=1000).acquire()
            tasks = [asyncio.create_task(waiting), asyncio.create_task(entering())]
            if when == "between tries":
                await aeventually(lambda: proxy.of("TRY"))
                proxy.swallow = True
            begin = time.monotonic()
            results = await asyncio.gather(*tasks, return_exceptions=True)
            took = time.monotonic() - begin
            assert all(isinstance(error, (ConnectionError, TimeoutError)) for error in results), results
            assert all(key in str(error) for error in results)
            # A reply may take 1.5 timeouts, and so may each of two connection attempts. Polls are 0.5 s apart.
            assert took < 4 * timeout + SLACK
            proxy.swallow = False
            free(any_server, key)

    run(main)


@pytest.mark.wall_clock
@pytest.mark.slow
def test_release_and_extend_time_out_on_an_unresponsive_server(
    run: Run, any_server: Server, proxy: Proxy, key: str
) -> None:
    async def main() -> None:
        async with via(proxy, socket_timeout=0.3, socket_connect_timeout=0.3, retry=ONCE) as client:
            lock = Redisson(client, key=key, ex=20)
            assert await lock.acquire()
            proxy.swallow = True
            begin = time.monotonic()
            with pytest.raises((ConnectionError, TimeoutError), match=key):
                await lock.extend(30)
            assert time.monotonic() - begin < 0.45 + SLACK
            assert lock.is_locked()  # the lease is still valid and renewed
            begin = time.monotonic()
            with pytest.raises((ConnectionError, TimeoutError), match=key):
                await lock.release()
            assert time.monotonic() - begin < 0.45 + SLACK
            proxy.swallow = False
            await aeventually(lambda: value_of(any_server, key) is None, 3)

    run(main)


@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_renewal_without_a_reply_for_a_third_of_the_ttl_causes_a_reconnect(
    run: Run, any_server: Server, proxy: Proxy, key: str
) -> None:
    """This does not depend on `socket_timeout`."""

    async def main() -> None:
        async with via(proxy, socket_timeout=60) as client, Redisson(client, key=key, ex=1.2) as lock:
            opened = proxy.opened
            proxy.hold_replies = True
            await aeventually(lambda: proxy.opened > opened)
            proxy.hold_replies = False
            await asyncio.sleep(1.3)
            assert_owns(lock, value_of(any_server, key))

    run(main)


# ---- cancelled while there is no connection ----


@pytest.mark.portable
@pytest.mark.parametrize("pending", ["TRY", "LEAVE"])
@pytest.mark.parametrize("times", [1, 3])
@pytest.mark.wall_clock
def test_all_tasks_cancelled_during_a_reconnect(
    run: Run, any_server: Server, proxy: Proxy, key: str, pending: str, times: int
) -> None:
    async def main() -> None:
        async with via(proxy) as client:
            lock = Redisson(client, key=key)
            await connect_locks(client)
            if pending == "LEAVE":
                assert await lock.acquire()
            cut = proxy.cut_at(pending, 0 if pending == "TRY" else BEFORE)
            proxy.refuse()
            task = asyncio.create_task(lock.acquire() if pending == "TRY" else lock.release())
            await aeventually(cut.done.is_set)
            assert value_of(any_server, key) is not None
            for _ in range(times):
                await asyncio.sleep(0.02)
                everyone = asyncio.all_tasks() - {asyncio.current_task()}
                assert everyone  # includes the connection attempt
                for each in everyone:
                    each.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            proxy.accept()
            await aeventually(lambda: value_of(any_server, key) is None, 3, "a key is left")

    run(main)


ENDS_DURING_A_RECONNECT = """
import asyncio, sys, threading
import redis.asyncio
from aioredlock_c import Redisson, sync
from support.proxy import Proxy

host, port, key, kind = sys.argv[1], int(sys.argv[2]), sys.argv[3], sys.argv[4]

async def main(proxy):
    client = redis.asyncio.Redis(host=proxy.host, port=proxy.port)
    lock = Redisson(client, key=key)
    async with Redisson(client, key=key + "-first"):  # opens the connection
        pass
    cut = proxy.cut_at("TRY", 0)
    proxy.refuse()
    task = asyncio.create_task(lock.acquire())
    while not cut.done.is_set():
        await asyncio.sleep(0.005)
    threading.Timer(0.2, proxy.accept).start()
    await client.aclose() if hasattr(client, "aclose") else await client.close()

with Proxy(host, port) as proxy:
    if kind == "uvloop":
        import uvloop
        uvloop.run(main(proxy))
    else:
        asyncio.run(main(proxy))
"""


@pytest.mark.portable
@pytest.mark.wall_clock
def test_the_loop_ends_during_a_reconnect(any_server: Server, key: str, loop_kind: str) -> None:
    run_clean(ENDS_DURING_A_RECONNECT, any_server.host, any_server.port, key, loop_kind)
    assert value_of(any_server, key) is None


def test_cancelled_waiters_do_not_delay_the_shutdown_of_the_loop(
    loop_kind: str, run: Run, proxy: Proxy, key: str
) -> None:
    """Without a held lock or a pending release, there is no reason to keep connecting."""

    async def main() -> None:
        proxy.refuse()
        client = redis.asyncio.Redis(host=proxy.host, port=proxy.port, retry=Retry(ConstantBackoff(50), 5))
        task = asyncio.create_task(Redisson(client, key=key).acquire())
        await asyncio.sleep(0.05)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
        await close_client(client)

    begin = time.monotonic()
    run(main)
    assert time.monotonic() - begin < HANG_TIMEOUT
    proxy.accept()


def test_a_grant_that_arrives_after_a_cancellation_is_released(
    run: Run, any_server: Server, proxy: Proxy, key: str
) -> None:
    async def main() -> None:
        async with via(proxy) as client:
            await connect_locks(client)
            proxy.hold_replies = True
            task = asyncio.create_task(Redisson(client, key=key).acquire())
            await aeventually(lambda: value_of(any_server, key) is not None)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            proxy.hold_replies = False
            await aeventually(lambda: value_of(any_server, key) is None, 3)

    run(main)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_a_short_lease_survives_a_connection_attempt_that_hangs(
    run: Run, any_server: Server, proxy: Proxy, key: str
) -> None:
    async def main() -> None:
        async with (
            via(proxy, socket_timeout=7.5, socket_connect_timeout=7.5) as client,
            Redisson(client, key=key, ex=3) as lock,
        ):
            opened = proxy.opened
            proxy.swallow = True
            proxy.cut()
            await aeventually(lambda: proxy.opened > opened)
            await asyncio.sleep(0.1)
            proxy.swallow = False  # too late for the attempt in progress
            await asyncio.sleep(4)
            assert_owns(lock, value_of(any_server, key))

    run(main)


@pytest.mark.parametrize("method", ["extend", "locked", "release"])
@pytest.mark.wall_clock
def test_a_connection_that_was_dropped_while_idle_fails_no_call(
    run: Run, any_server: Server, proxy: Proxy, key: str, method: str
) -> None:
    async def main() -> None:
        async with via(proxy, socket_timeout=0.5) as client:
            lock = Redisson(client, key=key, ex=60)
            assert await lock.acquire()
            assert await lock.locked()
            proxy.hold_connections(True)  # as after the idle timeout of a NAT
            if method == "extend":
                await lock.extend(90)
                assert lock.remaining() > 80
            if method == "locked":
                assert await lock.locked()
            await lock.release()
            assert value_of(any_server, key) is None

    run(main)


@each_library
def test_a_host_name_is_resolved_while_the_loops_executor_is_busy(
    run: Run, any_server: Server, key: str, library: str
) -> None:
    async def main() -> None:
        loop, over = asyncio.get_running_loop(), threading.Event()
        with ThreadPoolExecutor(1) as threads:
            loop.set_default_executor(threads)
            busy = loop.run_in_executor(None, over.wait, HANG_TIMEOUT)
            client = client_class(library)(host="localhost", port=any_server.port)
            assert await Redisson(client, key=key).acquire(blocking_timeout=HANG_TIMEOUT / 2)
            assert not busy.done()
            over.set()
            await aioredlock_c.aclose(client)
            await close_client(client)

    run(main)


@each_library
@pytest.mark.parametrize("password", [None, "sesame"])
def test_a_server_in_protected_mode_fails_even_an_unlimited_wait(
    run: Run, key: str, library: str, password: str | None
) -> None:
    """No retry can fix the configuration. The server may disconnect before the client has written anything."""

    async def main() -> None:
        client = client_class(library)(port=server.port, password=password)
        with pytest.raises(errors_of(library).ResponseError, match=f"{key}.*protected mode"):
            await Redisson(client, key=key, retry_count=None).acquire()
        await close_client(client)
        if library == "redis":
            with redis.Redis(port=server.port, password=password) as synchronous:
                with pytest.raises(redis.ResponseError, match="protected mode"):
                    await asyncio.to_thread(sync.Lock(synchronous, key).acquire)

    denied = b"-DENIED Redis is running in protected mode because protected mode is enabled\r\n"
    with ScriptedServer(lambda asked: None, first=[denied, CLOSE]) as server:
        run(main)
