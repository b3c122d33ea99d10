"""Application code that runs inside a call of the package: nested loop runs, finalizers and properties."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Coroutine
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import redis.asyncio
from conftest import Run
from support import fixtures
from support.attempts import Attempts
from support.clients import Client, client_of, close_client, free, held_by_another, make_client, value_of
from support.losing import LONG_LEASE, skip_time
from support.programs import run_program
from support.proxied import proxy_before
from support.servers import Server
from support.tls import NAME, relay
from support.waiting import HANG_TIMEOUT, aeventually

from aioredlock_c import Lock, Redisson, stats

own_server = fixtures.own_server


class NestableLoop(asyncio.SelectorEventLoop):
    """Tolerates a nested run that has consumed the callbacks that the outer run had counted."""

    def _run_once(self) -> None:
        with contextlib.suppress(IndexError):
            super()._run_once()  # type: ignore[misc]


def run_nestable(main: Coroutine[Any, Any, None]) -> None:
    loop = NestableLoop()
    try:
        loop.run_until_complete(main)
        loop.run_until_complete(loop.shutdown_asyncgens())
    finally:
        loop.close()


def run_nested(work: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine to completion inside a task or callback, as nest_asyncio, Jupyter and debuggers do."""
    loop: Any = asyncio.get_running_loop()
    outer = asyncio.current_task()
    inner = loop.create_task(work)
    if outer is not None:
        asyncio.tasks._leave_task(loop, outer)
    try:
        while not inner.done():
            loop._run_once()
    finally:
        if outer is not None:
            asyncio.tasks._enter_task(loop, outer)
    return inner.result()


async def acquire_and_release(redis: Client, *keys: str) -> None:
    for key in keys:
        async with Lock(redis, key, blocking_timeout=5):
            pass


@pytest.mark.portable
@pytest.mark.mutual_exclusion
@pytest.mark.parametrize(
    "place", ["call write", "return write", "call _on_error_reply", "call _arm from _on_timer"]
)
def test_a_nested_run_inside_the_sessions_own_work(own_server: Server, place: str) -> None:
    """A signal handler runs the loop. The interrupted work cannot finish before that run does."""

    def handler(frame, event, _):
        if f"{event} {frame.f_code.co_name} from {frame.f_back.f_code.co_name}".startswith(place):
            sys.setprofile(None)
            nested.append(run_nested(attempts.assert_client_works()))

    async def main() -> None:
        assert await attempts.free()
        sys.setprofile(handler)
        await attempts.taken()
        assert await attempts.free()
        own_server.admin().script_flush()
        assert await attempts.free()  # its release gets an error reply
        skip_time(LONG_LEASE)  # the timer fires, and is set again
        await aeventually(lambda: nested)
        await attempts.assert_client_works()

    nested = []
    attempts = Attempts(make_client(own_server), own_server)
    run_nestable(asyncio.wait_for(main(), HANG_TIMEOUT))


def test_a_log_handler_can_lock_when_the_server_is_back(own_server: Server, monkeypatch) -> None:
    def warning(message, *_):
        if "is back" in message:
            messages.append(message)
            if len(messages) == 1:
                results.append(run_nested(attempts.free()))

    async def main() -> None:
        assert await attempts.free()
        proxy.errors = {len(proxy.requests): "LOADING Redis is loading the dataset in memory"}
        async with attempts.lock():
            await aeventually(lambda: results)
        assert results == [True] and len(messages) == 1

    messages, results = [], []
    monkeypatch.setattr("aioredlock_c._session.outage.LOG_THRESHOLD", 0)
    monkeypatch.setattr("aioredlock_c._session.outage.log", SimpleNamespace(warning=warning))
    with proxy_before(own_server) as proxy:
        attempts = Attempts(make_client(proxy), own_server)
        run_nestable(asyncio.wait_for(main(), HANG_TIMEOUT))


@pytest.mark.slow
@pytest.mark.parametrize("waits", [False, True], ids=["free", "waited for"])
@pytest.mark.wall_clock
def test_a_nested_run_in_the_block_of_a_lock_that_was_just_granted(
    any_server: Server, key: str, waits: bool
) -> None:
    async def main() -> None:
        async with client_of(any_server) as redis:
            await acquire_and_release(redis, key)
            if waits:
                held_by_another(any_server, key)
                asyncio.get_running_loop().call_later(0.1, free, any_server, key)
            async with Redisson(redis, key=key, ex=2, retry_count=None) as lock:
                run_nested(acquire_and_release(redis, f"{key}-2", f"{key}-3"))
                assert lock.is_locked()
                run_nested(asyncio.sleep(2.5))  # longer than the lease, so the lock must be renewed
                lock.ensure_held()
            assert value_of(any_server, key) is None
            await acquire_and_release(redis, key)

    run_nestable(main())


@pytest.mark.parametrize("tls", [False, True], ids=["tcp", "tls"])
@pytest.mark.parametrize("task", ["_CTask", "_PyTask"][: 2 if sys.version_info < (3, 14) else 1])
def test_a_nested_run_in_each_of_many_blocks_that_are_granted_at_once(
    any_server: Server, key: str, task: str, tls: bool, tmp_path: Path
) -> None:
    async def use(redis: Client, number: int) -> None:
        async with Lock(redis, f"{key}-{number}"):
            run_nested(acquire_and_release(redis, f"{key}-in-{number}"))

    async def main() -> None:
        make: Any = getattr(asyncio.tasks, task)
        asyncio.get_running_loop().set_task_factory(
            lambda loop, work, **options: make(work, loop=loop, **options)
        )
        where: Any = {"host": any_server.host, "port": any_server.port}
        if tls:
            where = {"host": NAME, "port": proxy.port, "ssl": True, "ssl_ca_certs": str(authority)}
        redis = Client(**where)
        await asyncio.gather(*(use(redis, number) for number in range(20)))
        await acquire_and_release(redis, key)
        await close_client(redis)

    proxy, authority = relay(any_server.host, any_server.port, tmp_path)
    with proxy:
        run_nestable(main())


NESTED = """
import asyncio, importlib, sys

import redis.asyncio
from aioredlock_c import Lock

async def inner(client):
    async with Lock(client, KEY + "-inner"):
        await asyncio.sleep(0.01)
    return "nested"

async def main():
    client = redis.asyncio.Redis(host=HOST, port=PORT)
    for _ in range(2):
        async with Lock(client, KEY):
            print(asyncio.get_running_loop().run_until_complete(inner(client)))
            try:
                await Lock(client, KEY).acquire()
            except RuntimeError as error:
                print("already held by the current task" in str(error))
    await client.aclose()

nest, HOST, PORT, KEY = sys.argv[1], sys.argv[2], int(sys.argv[3]), sys.argv[4]
importlib.import_module(nest).apply()
asyncio.run(main())
"""


@pytest.mark.portable
@pytest.mark.parametrize("package", ["nest_asyncio", "nest_asyncio2"])
def test_packages_that_nest_runs_of_the_loop(any_server: Server, key: str, package: str) -> None:
    pytest.importorskip(package)
    result = run_program(NESTED, package, any_server.host, any_server.port, key, flags=(), timeout=20)
    assert (result.returncode, result.stdout) == (0, "nested\nTrue\n" * 2), result.stderr


@pytest.mark.parametrize("way", ["send", "throw", "close", "await"])
def test_a_running_coroutine_cannot_be_resumed_from_within(any_server: Server, key: str, way: str) -> None:
    """An acquire reads the client's pool, which may be a property that runs application code."""
    seen: list[str] = []
    calls: list[Any] = []

    class ReenteringClient(redis.asyncio.Redis):
        @property
        def connection_pool(self) -> Any:
            if calls:
                call = calls.pop()
                drive = {"send": lambda: call.send(None), "throw": lambda: call.throw(KeyError("thrown"))}
                drive |= {"close": call.close, "await": lambda: next(call.__await__())}
                try:
                    drive[way]()
                except BaseException as error:
                    seen.append(f"{type(error).__name__}: {error}")
            return self._pool

        @connection_pool.setter
        def connection_pool(self, pool: Any) -> None:
            self._pool = pool

    async def main() -> None:
        client = ReenteringClient(host=any_server.host, port=any_server.port)
        lock = Redisson(client, key=key)
        calls.append(lock.__aenter__())
        assert await calls[0] is lock
        assert len(seen) == 1 and "already" in seen[0]
        await lock.release()
        await client.aclose()

    asyncio.run(main())


def test_a_finalizer_of_a_carried_object_may_use_the_lock(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        seen: list[Any] = []

        class Carried:
            def __init__(self, lock: Redisson) -> None:
                self.lock = lock

            def __del__(self) -> None:
                seen.append((self.lock.is_locked(), self.lock.remaining()))
                self.lock.carry = None

        lock = Redisson(redis, key=key)
        lock.carry = Carried(lock)
        async with lock:
            lock.carry = 1
            assert seen and seen[0][0] is True
            assert lock.carry is None
        await acquire_and_release(redis, key)

    run(main, any_server)


@pytest.mark.wall_clock
def test_a_nested_run_right_after_the_grant_renews(any_server, key):
    async def main():
        async with client_of(any_server, socket_timeout=30) as client:
            async with Redisson(client, key, ex=1.5, stall_limit=0):
                run_nested(aeventually(lambda: stats(client)["renewals"] > 0))

    run_nestable(main())
