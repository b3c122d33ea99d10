"""Redisson's acquire: its results, its retry schedule and its timeouts."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest
from conftest import Run
from support.clients import Client, free, held_by_another, on_server, value_of
from support.exclusion import assert_exclusive
from support.monitor import Monitor
from support.proxied import connect_locks
from support.servers import Server
from support.waiting import HANG_TIMEOUT, takes

from aioredlock_c import LockNotAcquiredError, Redisson

pytestmark = pytest.mark.portable

LOW, HIGH = 0.02, 0.04
FAST: dict[str, Any] = {"sleeptime_l": LOW, "sleeptime_h": HIGH}
SLACK = 0.15  # seconds that a busy machine may add


def test_async_with_acquires_and_releases(run: Run, server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        created = Redisson(redis, key=key)
        async with created as lock:
            assert lock is created
            assert lock.is_locked() is True
            assert value_of(server, key) == lock.uuid()
            assert 5 < lock.remaining() < 10
        assert created.is_locked() is False
        assert created.remaining() == 0.0
        assert value_of(server, key) is None

    run(main, server)


@pytest.mark.parametrize("name", ["retry_count", "retry_times"])
@pytest.mark.wall_clock
def test_retries_follow_the_documented_schedule(run: Run, server: Server, key: str, name: str) -> None:
    tries, mean = 6, (LOW + HIGH) / 2
    grown = [mean * max(0, i - 2) for i in range(tries)]
    held_by_another(server, key)

    chosen: dict[str, Any] = {name: tries}

    async def main(redis: Client) -> None:
        async def enter() -> None:
            async with Redisson(redis, key=key, **FAST, **chosen) as lock:
                assert_exclusive(lock is None)

        await connect_locks(redis)
        await takes(sum(grown) + tries * LOW - 0.01, sum(grown) + tries * HIGH + SLACK, enter)

    run(main, server)
    free(server, key)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_the_default_is_ten_attempts(run: Run, any_server: Server, key: str) -> None:
    held_by_another(any_server, key)

    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)
        assert not await takes(28 * 0.06 + 10 * 0.02, 28 * 0.06 + 10 * 0.1 + SLACK, lock.acquire)

    run(main, any_server)
    free(any_server, key)


@pytest.mark.parametrize("name", ["retry_count", "retry_times"])
def test_a_retry_count_of_zero_makes_no_attempt(run: Run, any_server: Server, key: str, name: str) -> None:
    none: dict[str, Any] = {name: 0}

    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key, **none) as lock:
            assert lock is None
        assert await Redisson(redis, key=key, **none).acquire() is False

    with Monitor(any_server) as monitor:
        run(main, any_server)
        assert monitor.of("SET", on_server(key)) == []


def test_a_retry_count_of_none_waits_without_limit(run: Run, any_server: Server, key: str) -> None:
    held_by_another(any_server, key, 0.8)  # ten attempts on this schedule take at most 0.3 s

    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key, retry_count=None, sleeptime_l=0.005, sleeptime_h=0.01) as lock:
            assert lock is not None
            assert value_of(any_server, key) == lock.uuid()

    run(main, any_server)


def test_blocking_false_is_one_attempt_without_a_wait(run: Run, server: Server, key: str) -> None:
    held_by_another(server, key)

    async def main(redis: Client) -> None:
        for options in ({}, {"blocking_timeout": 90.0}, {"retry_count": 0}, {"retry_count": None}):
            lock = Redisson(redis, key=key, sleeptime_l=50, sleeptime_h=50, **options)
            start = time.monotonic()
            assert_exclusive(await lock.acquire(blocking=False) is False)
            assert_exclusive(await lock.acquire(False) is False)
            assert time.monotonic() - start < HANG_TIMEOUT
        free(server, key)
        assert await lock.acquire(blocking=False) is True
        await lock.release()

    with Monitor(server) as monitor:
        run(main, server)
        assert len(monitor.of("SET", on_server(key))) == 9


def test_a_blocking_timeout_of_zero_is_one_attempt(run: Run, any_server: Server, key: str) -> None:
    held_by_another(any_server, key)

    async def main(redis: Client) -> None:
        start = time.monotonic()
        slow: dict[str, Any] = {"sleeptime_l": 50, "sleeptime_h": 50}
        assert_exclusive(await Redisson(redis, key=key, **slow).acquire(blocking_timeout=0) is False)
        async with Redisson(redis, key=key, blocking_timeout=0, **slow) as lock:
            assert_exclusive(lock is None)
        assert time.monotonic() - start < HANG_TIMEOUT

    with Monitor(any_server) as monitor:
        run(main, any_server)
        assert len(monitor.of("SET", on_server(key))) == 2
    free(any_server, key)


@pytest.mark.parametrize("count", [0, 1, None])
@pytest.mark.wall_clock
def test_blocking_timeout_overrides_retry_count(
    run: Run, any_server: Server, key: str, count: int | None
) -> None:
    held_by_another(any_server, key)

    async def main(redis: Client) -> None:
        await connect_locks(redis)  # the first connection may take a moment
        lock = Redisson(redis, key=key, retry_count=count, blocking_timeout=0.2, **FAST)

        async def enter() -> None:
            async with lock as entered:
                assert_exclusive(entered is None)

        await takes(0.195, 0.2 + SLACK, enter)
        assert await takes(0.195, 0.2 + SLACK, lock.acquire) is False
        assert await takes(0.395, 0.4 + SLACK, lambda: lock.acquire(blocking_timeout=0.4)) is False

        waiting = asyncio.create_task(lock.acquire(True, 5))
        await asyncio.sleep(0.1)
        free(any_server, key)
        assert await waiting is True
        await lock.release()

    run(main, any_server)


def test_acquire_rejects_invalid_or_conflicting_arguments(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)
        bad: list[tuple[dict[str, Any], type[Exception]]] = [
            ({"blocking": False, "blocking_timeout": 1}, ValueError),
            ({"blocking": False, "blocking_timeout": 0}, ValueError),
            ({"blocking_timeout": -1}, ValueError),
            ({"blocking_timeout": float("nan")}, ValueError),
            ({"blocking_timeout": "1"}, TypeError),
        ]
        for arguments, kind in bad:
            with pytest.raises(kind, match="blocking_timeout"):
                await lock.acquire(**arguments)
            assert not lock.is_locked()
        with pytest.raises(TypeError):
            await lock.acquire(patience=1)  # type: ignore[call-arg]
        assert await lock.acquire()
        await lock.release()

    run(main, any_server)


def test_required_raises_instead_of_none(run: Run, any_server: Server, key: str) -> None:
    held_by_another(any_server, key)

    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key, required=True, retry_count=2, **FAST)
        with pytest.raises(LockNotAcquiredError, match=key):
            async with lock:
                pytest.fail("the body ran without the lock")
        assert await lock.acquire() is False
        free(any_server, key)
        async with lock as entered:
            held: Redisson = entered  # mypy knows that it is not None
            assert held is lock

    run(main, any_server)
