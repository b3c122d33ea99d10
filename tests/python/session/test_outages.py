"""What an outage costs, while it lasts and when it is over: names that are gone or slow, servers that refuse."""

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


class Names:
    """The machine's name server: NAME is this machine, after so many seconds, if it is there at all."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.seconds, self.there, self._look_up = 0.0, True, socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", self)

    def __call__(self, host: Any, *rest: Any, **options: Any) -> Any:
        if host != NAME:
            return self._look_up(host, *rest, **options)
        time.sleep(self.seconds)
        if not self.there:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self._look_up("127.0.0.1", *rest, **options)


# ---- who asks meanwhile ----


@pytest.mark.parametrize("limit", [{}, {"blocking": False}], ids=["tries", "once"])
@pytest.mark.wall_clock
def test_nobody_is_ended_by_what_failed_before_he_came(
    run: Run, proxy: Proxy, key: str, limit: dict[str, Any]
) -> None:
    """The server was silent for long, and is back: the connection that ends now began before."""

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
def test_a_try_without_waiting_costs_one_attempt(run: Run, proxy: Proxy, key: str) -> None:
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


def test_who_comes_during_a_dial_that_fails_bears_no_pause_after_it(run: Run) -> None:
    """It began before he came: the next one is his."""

    async def main() -> None:
        ends: list[asyncio.Future[str]] = []

        async def dial() -> Any:
            ends.append(asyncio.get_running_loop().create_future())
            return await ends[-1]

        connector = Connector(Route(), dial, lambda: 60.0)
        first = asyncio.create_task(connector.connect(0))
        await aeventually(lambda: len(ends) == 1)
        connector.skip_backoff()
        ends[0].set_exception(OSError("no such name"))
        with pytest.raises(OSError, match="no such name"):
            await first
        second = asyncio.create_task(connector.connect(60))
        await aeventually(lambda: len(ends) == 2)
        ends[1].set_result("the connection")
        assert await second == "the connection"

    run(main)


def test_a_dial_that_is_ready_in_spite_of_its_cancel_leaves_nothing_open(run: Run) -> None:
    """Two are answered at once where a silent server goes on."""

    async def main() -> None:
        closed = asyncio.Event()
        link: Any = SimpleNamespace(transport=SimpleNamespace(abort=closed.set))
        begun: list[int] = []

        async def dial() -> Any:
            begun.append(len(begun))
            if begun[-1] == 0:
                await aeventually(lambda: len(begun) == 2)
                return "the first"
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(60)
            return link

        connector = Connector(Route(), dial, lambda: 0.0)
        assert await connector.connect(0) == "the first"
        connector.close()
        await asyncio.wait_for(closed.wait(), 10)

    run(main)


def test_a_refused_login_is_repeated_once_a_second(run: Run, key: str) -> None:
    """Accounts get locked."""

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


# ---- who waits, and who holds ----


@pytest.mark.wall_clock
def test_a_name_that_is_gone_for_a_while_ends_nobody(
    proxy: Proxy, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        names = Names(monkeypatch)
        client = redis.asyncio.Redis(host=NAME, port=proxy.port, retry=ONCE)
        await connect_locks(client)
        names.there = False
        proxy.cut()
        waiting = asyncio.create_task(Redisson(client, key=key, retry_count=None).acquire())
        await asyncio.sleep(0.3)
        names.there = True
        assert await asyncio.wait_for(waiting, 0.5 + SLACK)
        await client.aclose()

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("slow", ["names", "threads"])
@pytest.mark.wall_clock
def test_a_slow_way_back_costs_no_lease(
    proxy: Proxy, key: str, slow: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Names, or asyncio's threads, which the user's work keeps busy."""

    async def main() -> None:
        names, ex, done = Names(monkeypatch), 3.0, threading.Event()
        client = redis.asyncio.Redis(host=NAME, port=proxy.port)
        pool = ThreadPoolExecutor(2)
        asyncio.get_running_loop().set_default_executor(pool)
        async with Redisson(client, key=key, ex=ex, stall_limit=1) as lock:
            if slow == "names":
                names.seconds = 0.4 * ex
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
def test_a_slow_login_costs_no_lease(run: Run, key: str) -> None:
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
def test_who_refuses_for_a_while_is_waited_for_and_named(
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
def test_a_refused_release_goes_with_the_next_answer(run: Run, key: str, text: str) -> None:
    """Whatever the error is."""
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
