"""Successive and concurrent event loops, servers and clients. Each pool has one lock connection per loop."""

from __future__ import annotations

import asyncio
import gc
import threading
import time
import warnings
import weakref
from collections.abc import Callable
from typing import Any

import pytest
from conftest import Run, run_on_loop
from support.clients import Client, client_of, connections, make_client, value_of
from support.servers import Server
from support.waiting import HANG_TIMEOUT, aeventually, eventually, other_tasks_ended

from aioredlock_c import Redisson, _core, aclose
from aioredlock_c._session import session

pytestmark = pytest.mark.portable


def in_threads(bodies: list[Callable[[], Any]]) -> None:
    """Run each function in its own thread, and raise the first exception."""
    errors: list[BaseException] = []

    def guarded(body: Callable[[], Any]) -> None:
        try:
            body()
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=guarded, args=(body,)) for body in bodies]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]


def test_one_object_works_on_successive_loops(loop_kind: str, any_server: Server, key: str) -> None:
    client = make_client(any_server)
    lock = Redisson(client, key=key)
    before = connections(any_server)
    tokens = set()

    async def main() -> None:
        async with lock as entered:
            assert entered is lock and value_of(any_server, key) == lock.uuid()
            tokens.add(lock.uuid())

    for _ in range(5):
        run_on_loop(loop_kind, main)
        assert value_of(any_server, key) is None
        eventually(lambda: connections(any_server) == before, what="the loop's end left a connection open")
    assert len(tokens) == 5


def test_asyncio_run_accepts_a_locks_awaitable(loop_kind: str, any_server: Server, key: str) -> None:
    client = make_client(any_server)
    lock = Redisson(client, key=key)
    # The loop's shutdown releases the lock.
    assert run_on_loop(loop_kind, lock.acquire) is True
    assert value_of(any_server, key) is None
    assert lock.is_locked() is False
    assert run_on_loop(loop_kind, lock.locked) is False


@pytest.mark.mutual_exclusion
def test_loops_in_threads_on_two_servers(
    loop_kind: str, any_server: Server, other_server: Server, key: str
) -> None:
    counts = {id(any_server): 0, id(other_server): 0}

    def body(server: Server) -> None:
        async def main() -> None:
            async with client_of(server) as client:

                async def one() -> None:
                    for _ in range(5):
                        async with Redisson(client, key=key, retry_count=None) as lock:
                            assert lock is not None and value_of(server, key) == lock.uuid()
                            seen = counts[id(server)]
                            await asyncio.sleep(0.001)
                            counts[id(server)] = seen + 1

                await asyncio.gather(*(one() for _ in range(4)))

        run_on_loop(loop_kind, main)

    servers = [any_server, other_server, any_server, other_server]
    in_threads([lambda server=server: body(server) for server in servers])  # type: ignore[misc]
    assert set(counts.values()) == {40}


def test_one_object_held_on_one_loop_raises_on_another(loop_kind: str, any_server: Server, key: str) -> None:
    client = make_client(any_server)
    lock = Redisson(client, key=key)

    async def elsewhere() -> None:
        for attempt in (lock.acquire, lock.__aenter__, lock.release):
            with pytest.raises(RuntimeError):
                await attempt()
        with pytest.raises(RuntimeError):
            await lock.extend(5)

    async def main() -> None:
        async with lock:
            token = lock.uuid()
            await asyncio.get_running_loop().run_in_executor(
                None, in_threads, [lambda: run_on_loop(loop_kind, elsewhere)]
            )
            assert lock.is_locked() and lock.uuid() == token == value_of(any_server, key)
        assert value_of(any_server, key) is None

    run_on_loop(loop_kind, main)


def test_one_object_waited_for_on_one_loop_raises_on_another(
    loop_kind: str, any_server: Server, key: str
) -> None:
    client = make_client(any_server)
    lock = Redisson(client, key=key, retry_count=None)

    async def elsewhere() -> None:
        with pytest.raises(RuntimeError):
            await lock.acquire()

    async def main() -> None:
        async with Redisson(client, key=key):
            waiting = asyncio.create_task(lock.acquire())
            await asyncio.sleep(0)
            await asyncio.get_running_loop().run_in_executor(
                None, in_threads, [lambda: run_on_loop(loop_kind, elsewhere)]
            )
            assert not waiting.done()
        assert await waiting is True
        await lock.release()

    run_on_loop(loop_kind, main)


def test_two_servers_two_clients_one_process(
    run: Run, any_server: Server, other_server: Server, key: str
) -> None:
    async def main() -> None:
        async with client_of(any_server) as one, client_of(other_server) as two:
            async with Redisson(one, key=key) as first:
                assert first is not None
                assert (value_of(any_server, key), value_of(other_server, key)) == (first.uuid(), None)
                async with Redisson(two, key=key) as second:
                    assert second is not None
                    assert value_of(any_server, key) == first.uuid()
                    assert value_of(other_server, key) == second.uuid() != first.uuid()
                assert (value_of(any_server, key), value_of(other_server, key)) == (first.uuid(), None)

    run(main)


def test_two_databases_of_one_server(run: Run, any_server: Server, key: str) -> None:
    async def main() -> None:
        async with client_of(any_server, db=0) as one, client_of(any_server, db=1) as two:
            async with Redisson(one, key=key) as first, Redisson(two, key=key) as second:
                assert first is not None and second is not None
                assert await one.get(f"redisson:{key}") == first.uuid().encode()
                assert await two.get(f"redisson:{key}") == second.uuid().encode()
            assert await two.exists(f"redisson:{key}") == 0

    run(main)


def test_one_connection_for_a_pool_and_a_loop(run: Run, any_server: Server, key: str) -> None:
    async def main() -> None:
        before = connections(any_server)
        async with client_of(any_server) as client:
            sharing = Client(connection_pool=client.connection_pool)
            locks = [Redisson(user, key=f"{key}-{n}") for n in range(50) for user in (client, sharing)]
            results = await asyncio.gather(*(lock.acquire() for lock in locks[::2]))
            assert results == [True] * 50
            # Same keys through the other client: they wait in this process.
            assert not any(await asyncio.gather(*(lock.acquire(False) for lock in locks[1::2])))
            assert connections(any_server) == before + 1
            await asyncio.gather(*(lock.release() for lock in locks[::2]))

    run(main)


def test_the_lock_connection_closes_when_its_client_is_collected(
    run: Run, any_server: Server, key: str
) -> None:
    async def main() -> None:
        before = connections(any_server)
        client = make_client(any_server)
        async with Redisson(client, key=key):
            assert connections(any_server) == before + 1
        del client
        gc.collect()  # redis-py's own objects may refer to each other
        await aeventually(lambda: connections(any_server) == before)

    run(main)


def test_aclose_affects_only_its_own_loop(loop_kind: str, any_server: Server, key: str) -> None:
    client = make_client(any_server)

    async def elsewhere() -> None:
        async with Redisson(client, key=f"{key}-elsewhere"):
            await aclose(client)

    async def main() -> None:
        lock = Redisson(client, key=key)
        async with lock:
            await asyncio.get_running_loop().run_in_executor(
                None, in_threads, [lambda: run_on_loop(loop_kind, elsewhere)]
            )
            assert lock.is_locked() and value_of(any_server, key) == lock.uuid()
            await lock.extend(20)

    run_on_loop(loop_kind, main)


def test_a_loop_in_debug_mode(loop_kind: str, any_server: Server, key: str) -> None:
    async def main() -> None:
        asyncio.get_running_loop().set_debug(True)
        async with client_of(any_server) as client:

            async def one() -> None:
                async with Redisson(client, key=key, retry_count=None) as lock:
                    assert lock is not None
                    await asyncio.sleep(0)

            await asyncio.gather(*(one() for _ in range(20)))

    run_on_loop(loop_kind, main)


def test_one_object_is_not_acquired_twice_while_its_session_is_created(
    loop_kind: str, any_server: Server, key: str
) -> None:
    lock = Redisson(make_client(any_server), key=key)
    first: list[Any] = []

    async def main() -> None:
        loop: Any = asyncio.get_running_loop()

        def create_future() -> Any:  # Python code inside acquire(), where another thread could run
            del loop.create_future
            first.append(lock.acquire())
            first[0].send(None)
            return loop.create_future()

        loop.create_future = create_future
        with pytest.raises(RuntimeError, match="in use"):
            await lock.acquire()
        first.pop().close()
        async with lock as again:
            assert again is lock

    run_on_loop(loop_kind, main)


@pytest.mark.wall_clock
def test_a_waiter_of_a_closed_loop_is_collected(any_server: Server, key: str) -> None:
    """The waiter was due to wake in an iteration that never ran."""

    def leave() -> weakref.ref[Redisson]:
        loop = asyncio.new_event_loop()
        client = make_client(any_server)
        waits = Redisson(client, key=key, ex=0.5)
        begun: list[Any] = []

        def begin(lock: Redisson) -> None:
            begun.append(lock.acquire())
            begun[-1].send(None)

        async def main() -> None:
            async with Redisson(client, key=key, ex=0.5):
                await other_tasks_ended()  # a second connection attempt, on a busy machine
                await asyncio.sleep(0)  # no task wakes in this iteration, so the second TRY waits for its end
                begin(Redisson(client, key=key, ex=0.5))
                begin(waits)
                begin(Redisson(client, key=key + "-2", ex=0.5))
                begin(Redisson(client, key=key + "-3", ex=0.5))
            loop.stop()

        task = loop.create_task(main())
        loop.run_forever()
        loop.close()
        assert task.done()
        begun[0].close()  # this waiter was granted the lock, and hands it off
        return weakref.ref(waits)

    with pytest.warns(ResourceWarning):  # of the transport
        gone = leave()
        gc.collect()
    assert gone() is None


def test_leases_of_a_closed_loop_end_with_their_ttl(any_server: Server, key: str) -> None:
    loop = asyncio.new_event_loop()
    lock = Redisson(make_client(any_server), key=key, ex=0.5, stall_limit=60)
    assert loop.run_until_complete(lock.acquire())
    # A slow connection attempt is joined by a second one. Closing the loop in its handshake would cause a warning.
    loop.run_until_complete(other_tasks_ended())
    loop.close()  # without shutdown_asyncgens()
    eventually(lambda: value_of(any_server, key) is None)


def test_a_session_whose_creation_has_failed_is_not_used(
    run: Run, any_server: Server, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If warnings are errors, the last step fails on a loop that has shut down its async generators."""

    def refuse(instance: object) -> None:
        raise ResourceWarning("was scheduled after loop.shutdown_asyncgens() call")

    async def main(redis: Client) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(session, "Shutdown", refuse)
            with pytest.raises(ResourceWarning):
                await Redisson(redis, key=key).acquire()
        assert _core._session_of(redis.connection_pool) is None
        async with Redisson(redis, key=key) as lock:
            assert lock is not None

    run(main, any_server)


def test_a_session_does_not_change_the_warning_filters(
    run: Run, any_server: Server, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All threads share the filters. If two restored them in the wrong order, all warnings would stay disabled."""

    async def main(redis: Client) -> bool:
        with monkeypatch.context() as patch:
            patch.setattr(warnings, "catch_warnings", None)
            return await Redisson(redis, key=key).acquire()

    assert run(main, any_server)


@pytest.mark.parametrize("method", ["_start_connecting", "_arm", "_watch"])
@pytest.mark.wall_clock
def test_work_that_ctrl_c_has_interrupted_is_repeated_when_the_loop_resumes(
    any_server: Server, key: str, method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A console resumes its loop after Ctrl-C.

    The session must then still connect, arm the timer for renewals, and notify the watchdog thread.
    """
    plain = getattr(session.Session, method)
    interrupts = [KeyboardInterrupt]

    def interrupted(instance: Any, *arguments: Any) -> None:
        if interrupts and (method == "_start_connecting" or instance._counts()["held_now"]):
            raise interrupts.pop()
        plain(instance, *arguments)

    async def main() -> None:
        limit = 60 if method == "_watch" else 0
        async with (
            client_of(any_server) as redis,
            Redisson(redis, key=key, ex=0.5, stall_limit=limit) as lock,
        ):
            assert lock is not None
            await asyncio.sleep(0 if limit else 0.7)
            time.sleep(0.7 if limit else 0)
            assert lock.is_locked()

    monkeypatch.setattr(session.Session, method, interrupted)
    loop = asyncio.new_event_loop()
    task = loop.create_task(asyncio.wait_for(main(), HANG_TIMEOUT))
    with pytest.raises(KeyboardInterrupt):
        loop.run_until_complete(task)
    loop.run_until_complete(task)
    loop.run_until_complete(loop.shutdown_asyncgens())
    loop.close()


def test_a_closed_session_is_collected(run: Run, any_server: Server, key: str) -> None:
    """A program may create a client for each use."""

    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key):
            ended = weakref.ref(_core._session_of(redis.connection_pool))
        await aclose(redis)
        await asyncio.sleep(0)
        gc.collect()
        assert ended() is None

    run(main, any_server, socket_timeout=3600)
