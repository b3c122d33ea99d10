"""watch_locks() reports the duration and the outcome of each wait and each hold."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import Iterator
from typing import Any
from unittest import mock

import pytest
import redis.asyncio
import redis.exceptions
from conftest import Run
from support.clients import Client, client_of
from support.exclusion import as_violation
from support.losing import LONG_LEASE, skip_time
from support.servers import Server, free_port
from support.waiting import aeventually

import aioredlock_c
from aioredlock_c import Lock, LockError, LockEvent, LockLostError, Redisson, Semaphore, sync, watch_locks
from aioredlock_c.base import BaseLock


class Seen(list[LockEvent]):
    """The events that a callback has received."""

    @property
    def outcomes(self) -> list[tuple[str, str]]:
        return [(event.phase, event.outcome) for event in self]


@pytest.fixture
def seen() -> Iterator[Seen]:
    """Collect the events of all locks."""
    events = Seen()
    stop = watch_locks(events.append)
    yield events
    stop()


ONCE = [("wait", "acquired"), ("hold", "released")]


@pytest.mark.parametrize("kind", [Lock, Redisson])
def test_events_report_the_outcome_and_duration_of_waits_and_holds(
    run: Run, any_server: Server, key: str, seen: Seen, kind: Any
) -> None:
    async def main(client: Client) -> None:
        async with kind(client, key):
            busy = kind(client, key, blocking_timeout=0.05)
            assert await busy.acquire() is False
            waits = asyncio.create_task(kind(client, key).acquire())
            await asyncio.sleep(0.01)
            waits.cancel()
            await asyncio.wait([waits])
            await asyncio.sleep(0.1)
        lock = kind(client, key)
        await lock.acquire()
        await lock.release()

    run(main, any_server)
    assert seen.outcomes == [ONCE[0], ("wait", "given up"), ("wait", "cancelled"), ONCE[1], *ONCE]
    assert {event.key for event in seen} == {key}
    assert 0.05 <= seen[1].seconds < 5
    assert 0.15 <= seen[3].seconds < 10


@pytest.mark.parametrize("released", [True, False])
def test_a_loss_is_reported_once(run: Run, any_server: Server, key: str, seen: Seen, released: bool) -> None:
    """Either the release or an earlier renewal detects the loss."""

    async def main(client: Client) -> None:
        with pytest.raises(LockLostError):
            async with Lock(client, key, timeout=LONG_LEASE, renew=True) as lock:
                await client.set(key, "somebody else")
                if not released:
                    skip_time(LONG_LEASE / 2)  # until a renewal
                    await aeventually(lambda: not lock.is_locked())
                    assert seen.outcomes[-1] == ("hold", "taken")

    run(main, any_server)
    assert any_server.admin().delete(key)
    assert seen.outcomes == [ONCE[0], ("hold", "taken")]


def test_an_unavailable_server_is_a_failed_wait(run: Run, key: str, seen: Seen) -> None:
    async def main() -> None:
        client = redis.asyncio.Redis(port=free_port(), retry=None)  # type: ignore[arg-type]
        with pytest.raises(redis.exceptions.ConnectionError):
            await Lock(client, key).acquire(blocking=False)

    run(main)
    assert seen.outcomes == [("wait", "failed")]


class Own(Lock):
    """A subclass in the application."""

    async def acquire(self, *arguments: Any, **options: Any) -> bool:  # `async with` calls it
        return await super().acquire(*arguments, **options)


@pytest.mark.wall_clock
def test_tasks_that_share_an_object_have_their_own_events(
    run: Run, any_server: Server, key: str, seen: Seen
) -> None:
    async def main(client: Client) -> None:
        lock = Lock(client, key, timeout=0.3, renew=True)

        async def work(lost: bool) -> None:
            async with lock:
                if lost:
                    await client.set(key, "somebody else", px=600)  # until the next renewal finds it
                    with as_violation():
                        await aeventually(lambda: not lock.is_locked())
                    await asyncio.sleep(0.3)  # other tasks hold the lock meanwhile

        results = await asyncio.gather(*(work(i == 1) for i in range(6)), return_exceptions=True)
        assert [type(result) for result in results].count(LockLostError) == 1

    run(main, any_server)
    assert (
        sorted(seen.outcomes) == [("hold", "released")] * 5 + [("hold", "taken")] + [("wait", "acquired")] * 6
    )


class OwnSync(sync.Lock):
    """A synchronous subclass in the application."""


SYNC = sync.Lock, OwnSync, sync.Semaphore


def test_events_can_be_filtered_by_class_or_client(run: Run, any_server: Server, key: str) -> None:
    received: dict[Any, Seen] = {kind: Seen() for kind in (None, Lock, Own, Redisson, *SYNC)}
    stops = [watch_locks(events.append, kind) for kind, events in received.items()]

    async def main(client: Client) -> None:
        async with client_of(any_server) as other:
            mine = Seen()
            stops.append(watch_locks(mine.append, client))
            for kind in (Lock, Own, Redisson):
                async with kind(client, key), Lock(other, f"{key}-other"):
                    pass
            assert mine.outcomes == ONCE * 3

    run(main, any_server)
    for lock in (kind(any_server.admin(), key, 1) for kind in SYNC):  # 1: a timeout, or the limit
        with lock:
            pass
    for stop in stops:
        stop()
        stop()
    counts = {kind: len(events) // 2 for kind, events in received.items()}
    assert counts == {None: 9, Lock: 7, Own: 1, Redisson: 1, sync.Lock: 2, OwnSync: 1, sync.Semaphore: 1}


def test_no_class_is_modified() -> None:
    classes = BaseLock, Lock, Semaphore, *SYNC
    before = [dict(vars(each)) for each in classes]
    stop = watch_locks(print)
    during = [dict(vars(each)) for each in classes]
    stop()
    assert during == before


def test_a_stopped_watcher_receives_no_more_events(run: Run, any_server: Server, key: str) -> None:
    """The watcher receives neither the end of the current hold nor an event of the next one."""
    first, second, others = Seen(), Seen(), Seen()

    async def main(client: Client) -> None:
        lock = Lock(client, key)
        for seen in first, second:
            stop = watch_locks(seen.append)
            await lock.acquire()
            if seen is second:
                await client.delete(key)
                with pytest.raises(LockLostError):
                    await lock.extend(1)
            stop_others = watch_locks(others.append)
            stop()
            if seen is first:
                await lock.release()
            stop_others()

    run(main, any_server)
    assert (first.outcomes, others.outcomes) == ([ONCE[0]], [])
    assert second.outcomes == [ONCE[0], ("hold", "deleted")]


def test_the_callback_runs_in_the_context_of_the_acquire(run: Run, any_server: Server, key: str) -> None:
    """Tracing needs this to find the parent of a span. It applies to synchronous locks too."""
    request: contextvars.ContextVar[str] = contextvars.ContextVar("request", default="none")
    received = []
    stop = watch_locks(lambda event: received.append((request.get(), event.outcome)))

    async def main(client: Client) -> None:
        request.set("first")
        lock = Lock(client, key, timeout=LONG_LEASE)
        await lock.acquire()
        request.set("second")
        skip_time(LONG_LEASE)
        any_server.admin().delete(key)
        await aeventually(lambda: len(received) == 2)

    def synchronous() -> None:
        request.set("thread")
        with sync.Lock(any_server.admin(), key):
            pass

    run(main, any_server)
    thread = threading.Thread(target=synchronous)
    thread.start()
    thread.join()
    stop()
    assert received == [
        ("first", "acquired"),
        ("first", "limit"),
        ("thread", "acquired"),
        ("thread", "released"),
    ]


def test_a_callback_that_raises_harms_no_lock(run: Run, any_server: Server, key: str) -> None:
    async def main(client: Client) -> None:
        reported = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context))
        stop = watch_locks(lambda event: 1 / 0)
        async with Lock(client, key) as lock:
            assert lock.is_locked()
        stop()
        assert [type(each["exception"]) for each in reported] == [ZeroDivisionError] * 2

    run(main, any_server)


@pytest.mark.parametrize("of", ["nightly", int, LockError])
def test_invalid_arguments_are_refused(of: Any) -> None:
    with pytest.raises(TypeError, match="of must be a lock class, a client or None"):
        watch_locks(print, of)
    with pytest.raises(TypeError, match="callback must be callable"):
        watch_locks(None)  # type: ignore[arg-type]


def test_objects_that_would_match_no_lock_are_refused() -> None:
    client, sync_client = redis.asyncio.Redis(), redis.Redis()  # they never connect
    ours = [
        Lock(client, "job"),
        sync.Lock(sync_client, "job"),
        aioredlock_c.Redisson(client),
        aioredlock_c.Semaphore(client, "api", 2),
        aioredlock_c.ReadWriteLock(client, "job"),
        sync.ReadWriteLock(sync_client, "job").read,
        type("Subclass", (sync.RLock,), {})(sync_client, "job"),
    ]
    theirs = [client.connection_pool, client.pipeline(), sync_client.lock("job"), redis.Sentinel([])]
    for of in *ours, *theirs, lambda: client, redis:
        with pytest.raises(TypeError, match="of must be a lock class, a client or None"):
            watch_locks(print, of)


def test_any_object_that_may_be_a_client_can_be_watched() -> None:
    cluster = redis.asyncio.RedisCluster("127.0.0.1", 1)  # it never connects
    stubs = [mock.Mock(), mock.create_autospec(redis.Redis, instance=True), type("Stub", (), {})()]
    for of in redis.Redis(), cluster, aioredlock_c.Relay(mock.AsyncMock()), *stubs:
        watch_locks(print, of)()
