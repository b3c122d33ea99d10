"""The cost of an outage and the recovery from it: DNS failures, slow connection attempts, and rejected writes."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import pytest
import redis.exceptions
from conftest import Run
from redis.asyncio.retry import Retry
from redis.backoff import ConstantBackoff, NoBackoff
from support.clients import client_of
from support.proxied import SLACK, connect_locks, proxy_before, via
from support.proxy import Proxy
from support.scripted_server import GOOD, Asked, Pause, ScriptedServer
from support.servers import Server, running_server
from support.waiting import aeventually

from aioredlock_c import Redisson
from aioredlock_c._session.connector import Connector
from aioredlock_c._transport.base import Route

ONCE = Retry(NoBackoff(), 0)
NAME = "redis.internal"


@pytest.fixture
def proxy(any_server: Server) -> Iterator[Proxy]:
    with proxy_before(any_server) as proxy:
        yield proxy


class Resolver:
    """Replaces the DNS lookup of NAME: it takes `seconds`, and returns the loopback address if `is_known`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.seconds, self.is_known, self._look_up = 0.0, True, socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", self)

    def __call__(self, host: Any, *rest: Any, **options: Any) -> Any:
        if host != NAME:
            return self._look_up(host, *rest, **options)
        time.sleep(self.seconds)
        if not self.is_known:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self._look_up("127.0.0.1", *rest, **options)


# ---- calls that begin during an outage ----


@pytest.mark.parametrize("limit", [{}, {"blocking": False}], ids=["tries", "once"])
@pytest.mark.wall_clock
def test_a_call_is_not_failed_by_a_connection_attempt_that_began_before_it(
    run: Run, proxy: Proxy, key: str, limit: dict[str, Any]
) -> None:
    """The server has recovered from a long silence, during which the failing attempt began."""

    async def main() -> None:
        async with via(proxy, socket_timeout=0.3, retry=ONCE) as client:
            await connect_locks(client)
            proxy.swallow = True
            first = asyncio.create_task(Redisson(client, key=key, retry_count=None).acquire())
            opened = proxy.opened
            await aeventually(lambda: proxy.opened > opened + 2)
            late = asyncio.create_task(Redisson(client, key=f"{key}-late").acquire(**limit))
            await asyncio.sleep(0)
            proxy.swallow = False
            proxy.cut()
            assert await late and await first

    run(main)


@pytest.mark.wall_clock
def test_a_nonblocking_acquire_makes_one_connection_attempt(run: Run, proxy: Proxy, key: str) -> None:
    async def main() -> None:
        async with via(proxy, retry=Retry(ConstantBackoff(1), 5)) as client:
            await connect_locks(client)
            proxy.refuse()
            proxy.cut()
            took = []
            for _ in range(10):
                begin = time.monotonic()
                with pytest.raises(redis.exceptions.ConnectionError):
                    await Redisson(client, key=key).acquire(blocking=False)
                took.append(time.monotonic() - begin)
            assert sorted(took)[5] < 0.1
            proxy.accept()
            begin = time.monotonic()
            async with Redisson(client, key=key):
                assert time.monotonic() - begin < 0.5

    run(main)


def test_a_waiter_that_arrives_during_a_failing_attempt_skips_the_backoff(run: Run) -> None:
    """The attempt began before the waiter arrived, so the waiter is entitled to a new one at once."""

    async def main() -> None:
        attempts: list[asyncio.Future[str]] = []

        async def connect() -> Any:
            attempts.append(asyncio.get_running_loop().create_future())
            return await attempts[-1]

        connector = Connector(Route(), connect, lambda: 60.0)
        first = asyncio.create_task(connector.connect(0))
        await aeventually(lambda: len(attempts) == 1)
        connector.skip_backoff()
        attempts[0].set_exception(OSError("no such name"))
        with pytest.raises(OSError, match="no such name"):
            await first
        second = asyncio.create_task(connector.connect(60))
        await aeventually(lambda: len(attempts) == 2)
        attempts[1].set_result("the connection")
        assert await second == "the connection"

    run(main)


def test_a_connection_that_opens_despite_its_cancellation_is_closed(run: Run) -> None:
    """When an unresponsive server resumes, two concurrent attempts succeed at once."""

    async def main() -> None:
        closed = asyncio.Event()
        link: Any = SimpleNamespace(transport=SimpleNamespace(abort=closed.set))
        begun: list[int] = []

        async def connect() -> Any:
            begun.append(len(begun))
            if begun[-1] == 0:
                await aeventually(lambda: len(begun) == 2)
                return "the first"
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(60)
            return link

        connector = Connector(Route(), connect, lambda: 0.0)
        assert await connector.connect(0) == "the first"
        connector.close()
        await asyncio.wait_for(closed.wait(), 10)

    run(main)


def test_failed_authentication_is_retried_once_a_second(run: Run, key: str) -> None:
    """Faster retries could get the account locked."""

    async def main() -> None:
        with ScriptedServer(lambda asked: GOOD[asked.verb]) as server:
            server.greetings["AUTH"] = b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"
            async with via(server, password="wrong", retry=ONCE) as client:
                for _ in range(2):
                    tries = (Redisson(client, key=f"{key}-{number}").acquire() for number in range(20))
                    for error in await asyncio.gather(*tries, return_exceptions=True):
                        assert isinstance(error, redis.exceptions.AuthenticationError)
            first, second = server.of("AUTH")
            assert second.at - first.at >= 1

    run(main)


# ---- waiters and holders ----


@pytest.mark.wall_clock
def test_an_unlimited_wait_outlasts_a_dns_failure(
    proxy: Proxy, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        resolver = Resolver(monkeypatch)
        client = redis.asyncio.Redis(host=NAME, port=proxy.port, retry=ONCE)
        await connect_locks(client)
        resolver.is_known = False
        proxy.cut()
        waiting = asyncio.create_task(Redisson(client, key=key, retry_count=None).acquire())
        await asyncio.sleep(0.3)
        resolver.is_known = True
        assert await asyncio.wait_for(waiting, 0.5 + SLACK)
        await client.aclose()

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("slow", ["dns", "threads"])
@pytest.mark.wall_clock
def test_a_lease_survives_a_slow_reconnect(
    proxy: Proxy, key: str, slow: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The DNS lookup is slow, or the application keeps all threads of asyncio's executor busy."""

    async def main() -> None:
        resolver, ex, done = Resolver(monkeypatch), 3.0, threading.Event()
        client = redis.asyncio.Redis(host=NAME, port=proxy.port)
        pool = ThreadPoolExecutor(2)
        asyncio.get_running_loop().set_default_executor(pool)
        async with Redisson(client, key=key, ex=ex, stall_limit=1) as lock:
            if slow == "dns":
                resolver.seconds = 0.4 * ex
            if slow == "threads":
                for _ in range(2):
                    pool.submit(done.wait, 1.5 * ex)
            proxy.cut()
            await asyncio.sleep(1.2 * ex)
            assert lock.is_locked()
        done.set()
        await client.aclose()

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.wall_clock
def test_a_lease_survives_slow_authentication(run: Run, key: str) -> None:
    async def main() -> None:
        with ScriptedServer(lambda asked: GOOD[asked.verb], queue=True) as server:
            async with via(server, password="x") as client:
                async with Redisson(client, key=key, ex=3, stall_limit=1) as lock:
                    server.greetings["AUTH"] = [Pause(1.5), b"+OK\r\n"]
                    server.say(b"\xff")  # which ends the connection
                    await asyncio.sleep(3.5)
                    assert lock.is_locked()

    run(main)


@pytest.mark.parametrize(
    ("error", "setting"), [("NOREPLICAS", "min-replicas-to-write"), ("OOM", "maxmemory")]
)
@pytest.mark.wall_clock
@pytest.mark.slow
def test_an_unlimited_wait_outlasts_rejected_writes_and_logs_them(
    run: Run, any_server: Server, key: str, error: str, setting: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with client_of(server) as client, Redisson(client, key=f"{key}-held"):
            server.admin().config_set(setting, 1)
            waiting = asyncio.create_task(Redisson(client, key=key, retry_count=None).acquire())
            await aeventually(lambda: error in caplog.text)
            server.admin().config_set(setting, 0)
            assert await asyncio.wait_for(waiting, 0.5 + SLACK)
        assert "the lock server is back" in caplog.text

    with running_server(any_server.kind) as server:
        run(main)


@pytest.mark.parametrize(
    "text", ["BUSY running a script", "NOPERM no rights", "SURPRISE nobody has heard of"]
)
@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_rejected_release_is_retried_as_soon_as_another_command_succeeds(
    run: Run, key: str, text: str
) -> None:
    refuses = True

    def script(asked: Asked) -> bytes:
        return f"-{text}\r\n".encode() if refuses else GOOD[asked.verb]

    async def main() -> None:
        nonlocal refuses
        refuses = False
        with ScriptedServer(script) as server:
            async with via(server) as client:
                lock = Redisson(client, key=key)
                assert await lock.acquire()
                refuses = True
                task = asyncio.create_task(lock.release())
                await aeventually(lambda: len(server.of("RELEASE")) >= 5)
                refuses = False
                refused = len(server.of("RELEASE"))
                async with Redisson(client, key=f"{key}-2"):
                    await aeventually(lambda: len(server.of("RELEASE")) > refused)
                    tried, released = server.of("TRY")[-1].at, server.of("RELEASE")[refused].at
                assert released - tried < 0.05
                await asyncio.gather(task, return_exceptions=True)

    run(main)
