"""A cancellation at any moment leaves no key and does not affect other tasks.

contract/test_every_step.py checks this for every lock type. These tests also run on uvloop, on the oldest Python and
in the quick run of the sanitizers.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine
from typing import Any

import pytest
from conftest import Run, keys_left
from support.clients import Client, client_of, free, held_by_another, value_of
from support.programs import run_clean
from support.proxied import connect_locks
from support.servers import Server
from support.waiting import aeventually, iterations

from aioredlock_c import Redisson
from aioredlock_c._compat.threads import in_thread

pytestmark = pytest.mark.portable
ITERATIONS = range(50)


async def cancelled(task: asyncio.Task[Any]) -> bool:
    """Cancel and await the task. Return False if it had already finished."""
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task
    return task.cancelled()


async def assert_no_keys_left(server: Server, key: str) -> None:
    await aeventually(lambda: not keys_left(server, key), 3, "a key is left")


def test_acquire_cancelled_at_each_iteration_leaves_no_key(run: Run, server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        locks = []
        for count in ITERATIONS:
            locks.append(lock := Redisson(redis, key=f"{key}-{count}"))
            task = asyncio.create_task(lock.acquire())
            await iterations(count)
            was_cancelled = await cancelled(task)
            assert lock.is_locked() is not was_cancelled
            if not was_cancelled:
                await lock.release()
        await assert_no_keys_left(server, key)

    run(main, server)


def test_release_cancelled_at_each_iteration_still_releases(run: Run, server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        for count in ITERATIONS:
            lock = Redisson(redis, key=f"{key}-{count}")
            assert await lock.acquire()
            task = asyncio.create_task(lock.release())
            await iterations(count)
            await cancelled(task)
            # A task that was cancelled before its first step never called release().
            assert count == 0 or not lock.is_locked()
            if lock.is_locked():
                await lock.release()
        await assert_no_keys_left(server, key)

    run(main, server)


@pytest.mark.parametrize("between", [0, 1, 2, 5])
def test_cancelled_twice(run: Run, any_server: Server, key: str, between: int) -> None:
    async def main(redis: Client) -> None:
        async def hold(name: str) -> None:
            async with Redisson(redis, key=name):
                await asyncio.sleep(60)

        for count in range(20):
            task = asyncio.create_task(hold(f"{key}-{count}"))
            await iterations(count)
            task.cancel()
            await iterations(between)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
        await assert_no_keys_left(any_server, key)

    run(main, any_server)


def test_a_cancelled_block_releases_before_its_task_ends(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        entered = asyncio.Event()

        async def body() -> None:
            async with Redisson(redis, key=key):
                entered.set()
                await asyncio.sleep(60)

        task = asyncio.create_task(body())
        await entered.wait()
        assert await cancelled(task)
        assert value_of(any_server, key) is None

    run(main, any_server)


def test_waiters_cancelled_anywhere_leave_the_others_in_order(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        order: list[int] = []
        holder = Redisson(redis, key=key)
        assert await holder.acquire()

        async def use(number: int) -> None:
            async with Redisson(redis, key=key, retry_count=None):
                order.append(number)

        tasks = []
        for number in range(30):
            tasks.append(asyncio.create_task(use(number)))
            await iterations(1)
        for number in (0, 1, 7, 15, 28, 29):
            assert await cancelled(tasks[number])
        await holder.release()
        await asyncio.wait(tasks)
        assert order == [n for n in range(30) if n not in (0, 1, 7, 15, 28, 29)]

    run(main, any_server)


def test_all_waiters_cancelled_while_another_process_holds(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        held_by_another(any_server, key)
        tasks = [asyncio.create_task(Redisson(redis, key=key).acquire()) for _ in range(50)]
        await iterations(20)
        for task in tasks:
            task.cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
        assert {type(result) for result in results} == {asyncio.CancelledError}
        free(any_server, key)
        async with Redisson(redis, key=key) as lock:
            assert lock is not None

    run(main, any_server)


def test_all_tasks_cancelled_while_connecting(run: Run, any_server: Server, key: str) -> None:
    """The package's connecting task is in asyncio.all_tasks() too. Later callers still get a connection."""

    async def main(redis: Client) -> None:
        me = asyncio.current_task()
        for count in range(15):
            async with client_of(any_server) as fresh:
                lock = Redisson(fresh, key=f"{key}-{count}")
                doomed = asyncio.create_task(lock.acquire())
                await iterations(count)
                for task in asyncio.all_tasks() - {me}:
                    task.cancel()
                await asyncio.wait([doomed])
                assert lock.is_locked() is not doomed.cancelled()
                if lock.is_locked():
                    await lock.release()
                later = Redisson(fresh, key=f"{key}-later")
                assert await later.acquire(blocking_timeout=5) is True
                await later.release()

    run(main, any_server)


def test_a_connection_from_a_thread_is_closed_if_its_receiver_is_cancelled() -> None:
    closed: list[str] = []

    async def main() -> None:
        loop: Any = asyncio.get_running_loop()
        call = loop.call_soon_threadsafe
        loop.call_soon_threadsafe = lambda deliver, *result: call(
            lambda: (deliver(*result), opening.cancel())
        )
        opening: asyncio.Task[str] = asyncio.create_task(in_thread(lambda: "connection", closed.append))
        with pytest.raises(asyncio.CancelledError):
            await opening

    asyncio.run(main())
    assert closed == ["connection"]


def test_a_coroutine_that_is_closed_or_dropped_while_acquiring_leaves_no_key(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        async def hold(name: str) -> None:
            async with Redisson(redis, key=name):
                await asyncio.sleep(60)

        def step(coroutine: Coroutine[Any, Any, None]) -> asyncio.Future[Any]:
            future: asyncio.Future[Any] = coroutine.send(None)
            return future

        await connect_locks(redis)
        waiting = hold(f"{key}-waiting")
        step(waiting)
        waiting.close()
        dropped = hold(f"{key}-dropped")
        step(dropped)
        del dropped
        await assert_no_keys_left(any_server, key)

    run(main, any_server)


MANY = """
import asyncio, gc, os, sys
import redis.asyncio
from aioredlock_c import Redisson, stats

def descriptors():
    return len(os.listdir("/proc/self/fd" if os.path.isdir("/proc/self/fd") else "/dev/fd"))

def blocks():
    gc.collect()
    return sys.getallocatedblocks()

async def cancel_waiters(client, keys):
    async def wait_for(key):
        async with Redisson(client, key=key, retry_count=None):
            raise AssertionError("entered")
    polled = stats(client)["polled"]
    tasks = [asyncio.create_task(wait_for(key)) for key in keys * 10]
    while stats(client)["polled"] < polled + len(keys) // 10:
        await asyncio.sleep(0.005)
    assert stats(client)["waiting_now"] == len(tasks)
    for task in tasks:
        task.cancel()
    results = await asyncio.gather(*tasks, return_exceptions=True)
    assert all(isinstance(result, asyncio.CancelledError) for result in results)

async def queues_are_gone(client, prefix, names):
    marks = await client.mget([f"{name}:arl-queue" for name in names])  # polled, for 10 s
    ours = {name async for name in client.scan_iter(match=f"*{prefix}*", count=10_000)}
    return len(ours) == len(names) + marks.count(b"poll")

async def main(port, prefix, waiters):
    # On a slow machine, one loop iteration with all these tasks takes longer than the default timeouts.
    client = redis.asyncio.Redis(port=port, socket_timeout=120, socket_connect_timeout=120)
    keys = [f"{prefix}-{number}" for number in range(waiters // 10)]
    names = [f"redisson:{key}" for key in keys]
    await client.mset(dict.fromkeys(names, "another"))
    figures = []
    for _ in range(5):
        await cancel_waiters(client, keys)
        for _ in range(50):
            if await queues_are_gone(client, prefix, names):
                break
            await asyncio.sleep(0.1)
        else:
            raise AssertionError("keys are left")
        figures.append((blocks(), descriptors()))
    assert set(await client.mget(names)) == {b"another"}
    await client.delete(*names)
    await client.aclose()
    first, last = figures[1], figures[-1]
    assert last[1] <= first[1], figures
    # The interpreter's own caches grow by a few hundred blocks; one for each key would be a thousand a round.
    assert min(after[0] - before[0] for before, after in zip(figures, figures[1:])) < 500, figures

asyncio.run(main(int(sys.argv[1]), sys.argv[2], int(sys.argv[3])))
"""


# The smaller number is for the sanitizers, which count no blocks and take many times as long.
@pytest.mark.slow
@pytest.mark.parametrize("waiters", [1000, pytest.param(10_000, marks=pytest.mark.exact)])
def test_thousands_of_cancelled_waiters_leave_nothing(any_server: Server, key: str, waiters: int) -> None:
    # Run without -X dev, which would log the slow loop iterations that ten thousand tasks cause.
    run_clean(MANY, any_server.port, key, waiters, flags=("-W", "error"), timeout=120)
