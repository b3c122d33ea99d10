"""Which blocks on_lost="cancel" cancels: nested locks, unaffected tasks, and whatever the block awaits."""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
import time
import weakref
from collections.abc import Callable
from typing import Any

import pytest
from conftest import Run
from support.clients import Client, free, held_by_another, on_server, value_of
from support.losing import LONG_LEASE, assert_no_cancellation_pending, outlive, skip_time, told
from support.proxied import proxy_before, via
from support.servers import Server
from support.waiting import HANG_TIMEOUT, aeventually, iterations

from aioredlock_c import Lock, LockLostError, Redisson, aclose

if sys.version_info < (3, 11):
    pytest.skip('on_lost="cancel" needs Python 3.11', allow_module_level=True)

pytestmark = pytest.mark.portable


def make(redis: Any, key: str, **options: Any) -> Redisson:
    """Return a lock that the watchdog thread does not renew, so that `outlive` loses it."""
    return Redisson(redis, key=key, **{"ex": LONG_LEASE, "on_lost": "cancel", "stall_limit": 0, **options})


# ---- several locks of one task ----


@pytest.mark.parametrize("depth", [2, 3])
def test_the_outermost_of_several_lost_locks_raises(
    run: Run, any_server: Server, key: str, depth: int, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(redis: Client) -> None:
        locks = [make(redis, f"{key}-{number}") for number in range(depth)]

        async def enter(inner: list[Redisson]) -> None:
            if not inner:
                outlive(any_server, *locks)
                await asyncio.sleep(10)
                return
            async with inner[0]:
                await enter(inner[1:])

        with pytest.raises(LockLostError, match=f"{key}-0"):
            await enter(locks)
        await assert_no_cancellation_pending()

    run(main, any_server)
    assert len(told(caplog)) == depth


@pytest.mark.parametrize("which", ["inner", "outer"])
def test_the_loss_of_one_nested_lock_ends_both_blocks(
    run: Run, any_server: Server, key: str, which: str
) -> None:
    async def main(redis: Client) -> None:
        outer = make(redis, f"{key}-outer", ex=LONG_LEASE * (1 if which == "outer" else 10))
        inner = make(redis, f"{key}-inner", ex=LONG_LEASE * (1 if which == "inner" else 10))
        with pytest.raises(LockLostError, match=f"{key}-{which}"):
            async with outer:
                try:
                    async with inner:
                        outlive(any_server, outer if which == "outer" else inner)
                        await asyncio.sleep(10)
                finally:
                    assert outer.is_locked() == (which == "inner")
                    assert not inner.is_locked()
        await assert_no_cancellation_pending()
        assert value_of(any_server, f"{key}-inner") is None
        assert value_of(any_server, f"{key}-outer") is None

    run(main, any_server)


@pytest.mark.wall_clock
def test_the_outer_lock_is_lost_while_the_inner_one_is_being_released(
    run: Run, any_server: Server, key: str
) -> None:
    async def main() -> None:
        with proxy_before(any_server) as proxy:
            async with via(proxy) as client, via(any_server) as direct:
                outer, inner = make(direct, f"{key}-outer", ex=0.3), make(client, f"{key}-inner", ex=10)
                with pytest.raises(LockLostError, match=f"{key}-outer"):
                    async with outer:
                        async with inner:
                            proxy.hold_replies = True
                            held_by_another(any_server, outer.key)
                        raise AssertionError("the exit of the inner lock was cancelled")
                await assert_no_cancellation_pending()
                proxy.hold_replies = False
                free(any_server, outer.key)
                await aeventually(lambda: value_of(any_server, inner.key) is None)

    run(main)


# ---- blocks that are not cancelled ----


@pytest.mark.parametrize("kind", [Redisson, Lock])
def test_acquire_raises_because_it_has_no_block_to_cancel(
    run: Run, any_server: Server, key: str, kind: Any
) -> None:
    async def main(redis: Client) -> None:
        lock = kind(redis, key, on_lost="cancel")
        for blocking in (True, False):
            with pytest.raises(RuntimeError, match=f"{key}.*cancel"):
                await lock.acquire(blocking=blocking)
        assert not await lock.locked()
        async with lock as held:
            assert held is lock

    run(main, any_server)


def test_entering_outside_a_task_raises(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = make(redis, key)
        errors: list[BaseException] = []

        def by_hand() -> None:
            entering: Any = lock.__aenter__()
            try:
                entering.send(None)
            except RuntimeError as error:
                errors.append(error)

        asyncio.get_running_loop().call_soon(by_hand)
        await iterations(3)
        assert "task" in str(errors[0])
        async with lock:
            assert lock.is_locked()

    run(main, any_server)


def test_a_block_without_the_lock_is_not_cancelled(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        held_by_another(any_server, key)
        async with make(redis, key, retry_count=1) as lock:
            assert lock is None
            skip_time(2 * LONG_LEASE)
            await iterations(5)
        free(any_server, key)
        await assert_no_cancellation_pending()

    run(main, any_server)


def test_aclose_does_not_cancel_the_block(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(redis: Client) -> None:
        async with make(redis, key) as lock:
            assert lock is not None
            await aclose(redis)
            skip_time(2 * LONG_LEASE)
            await iterations(5)
            assert not lock.is_locked()
        await assert_no_cancellation_pending()

    run(main, any_server)
    assert len(told(caplog)) == 1


def test_the_lock_does_not_keep_the_task(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = make(redis, key, ex=10)

        async def body() -> None:
            async with lock:
                pass

        task: asyncio.Task[None] | None = asyncio.create_task(body())
        assert task is not None
        alive = weakref.ref(task)
        await task
        task = None
        await iterations(3)
        gc.collect()
        assert alive() is None

    run(main, any_server)


def test_a_pending_cancellation_spares_the_next_block_of_the_object(
    run: Run, any_server: Server, key: str
) -> None:
    """Another thread detects the loss, and the next block begins before the cancellation is delivered."""

    async def main(redis: Client) -> None:
        loop = asyncio.get_running_loop()
        lock = make(redis, key)
        async with lock:
            pass  # connects
        with pytest.raises(LockLostError):
            async with lock:
                resumed = loop.create_future()

                def resume() -> None:
                    resumed.set_result(None)
                    loop.call_soon(time.sleep, 0.03)  # lets the release's reply arrive in this iteration

                loop.call_soon(resume)
                await resumed
                outlive(any_server, lock)
                observer = threading.Thread(target=lock.is_locked)
                observer.start()
                observer.join()
        async with lock:
            await iterations(5)
            lock.ensure_held()
        await assert_no_cancellation_pending()

    run(main, any_server)


# ---- what the task awaits when it is cancelled ----


Waiting = Callable[[], Any]


async def spinning() -> None:
    while True:
        await asyncio.sleep(0)


async def a_future() -> None:
    await asyncio.get_running_loop().create_future()


async def a_child() -> None:
    await asyncio.create_task(asyncio.sleep(10))


async def a_group_of_children() -> None:
    await asyncio.gather(*(asyncio.sleep(10) for _ in range(3)))


@pytest.mark.parametrize("waiting", [spinning, a_future, a_child, a_group_of_children])
def test_the_block_is_cancelled_whatever_it_awaits(
    run: Run, any_server: Server, key: str, waiting: Waiting
) -> None:
    async def main(redis: Client) -> None:
        lock = make(redis, key)
        with pytest.raises(LockLostError):
            async with lock:
                outlive(any_server, lock)
                await waiting()
        await assert_no_cancellation_pending()

    run(main, any_server)


def test_a_block_that_waits_for_another_lock_is_cancelled(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        held_by_another(any_server, f"{key}-other")
        lock = make(redis, key)
        with pytest.raises(LockLostError, match=rf"{key}'"):
            async with lock:
                outlive(any_server, lock)
                async with Redisson(redis, key=f"{key}-other", retry_count=None):
                    raise AssertionError("another holds it")
        free(any_server, f"{key}-other")
        await assert_no_cancellation_pending()

    run(main, any_server)


def test_many_blocks_lose_their_locks_at_once(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        entered = 0

        async def body(number: int) -> str:
            nonlocal entered
            try:
                async with make(redis, f"{key}-{number}"):
                    entered += 1
                    await asyncio.sleep(HANG_TIMEOUT)
            except LockLostError:
                await iterations(2)
                return "lost"
            return "held"

        tasks = [asyncio.create_task(body(number)) for number in range(200)]
        await aeventually(lambda: entered == 200)
        skip_time(LONG_LEASE)
        assert await asyncio.gather(*tasks) == ["lost"] * 200
        any_server.admin().delete(*(on_server(f"{key}-{number}") for number in range(200)))

    run(main, any_server)


if sys.version_info >= (3, 12):

    def test_a_block_in_an_eager_task_is_cancelled(run: Run, any_server: Server, key: str) -> None:
        async def main(redis: Client) -> None:
            lock = make(redis, key)

            async def body() -> None:
                async with lock:
                    outlive(any_server, lock)
                    await asyncio.sleep(10)

            task = asyncio.Task(body(), loop=asyncio.get_running_loop(), eager_start=True)
            with pytest.raises(LockLostError):
                await task
            await assert_no_cancellation_pending()

        run(main, any_server)
