"""The queue on the server. Each client has its own connection, and so waits as another process would."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
import redis
from conftest import Run, keys_left
from support.clients import Client, client_of, value_of
from support.exclusion import as_violation, assert_owns, assert_waits
from support.servers import Server
from support.waiting import aeventually, iterations

from aioredlock_c import LockLostError, Redisson, _core, aclose, stats


async def queue_up(client: Client, lock: Redisson) -> asyncio.Task[bool]:
    """Start a task that acquires the lock, and return it once it is in the queue."""
    task = asyncio.create_task(lock.acquire(blocking_timeout=10))
    await aeventually(lambda: stats(client)["queued_now"] == 1)
    return task


@pytest.mark.parametrize(
    "tail",
    ["", " with blanks", "\r\n", "\0", "{tag}", "a}b{", "\U0001f512", "- x", ":arl-queue", "long"],
    ids=repr,
)
@pytest.mark.mutual_exclusion
def test_the_lock_is_granted_in_order(run: Run, server: Server, key: str, tail: str) -> None:
    key += "x" * (2048 - len(key)) if tail == "long" else tail

    async def main(first: Client) -> None:
        async with client_of(server) as second, client_of(server) as third:
            clients = first, second, third
            locks = [Redisson(client, key=key) for client in clients]
            assert await locks[0].acquire()
            tasks = [
                await queue_up(client, lock) for client, lock in zip(clients[1:], locks[1:], strict=True)
            ]
            await locks[0].release()
            assert await asyncio.wait_for(tasks[0], 4) and not tasks[1].done()
            await locks[1].release()
            assert await asyncio.wait_for(tasks[1], 4)
            await locks[2].release()
            for client in clients:
                counts = stats(client)
                assert (counts["tries"], counts["granted"]) == (1, client is not first)

    run(main, server)


@pytest.mark.wall_clock
def test_a_waiter_without_a_heartbeat_is_skipped(run: Run, server: Server, key: str) -> None:
    """A frozen or unreachable host keeps its connections. Each grant to it would waste a whole lease."""

    async def main(first: Client) -> None:
        async with client_of(server) as second:
            holder, waiter, admin = Redisson(first, key=key), Redisson(second, key=key), server.admin()
            queue, join = f"{holder.name}:arl-queue", _core._scripts()["QUEUE"][0]
            assert await holder.acquire()
            with admin.pubsub() as frozen:
                frozen.subscribe("arl:9f86d081884c7d64")
                for value in ("frozen-1", "frozen-2"):
                    assert (
                        admin.eval(join, 2, holder.name, queue, "JOIN", value, "9f86d081884c7d64", 10000) > 0
                    )
                    assert admin.delete(f"{queue}:{value}")  # as if 10 s had passed
                task = await queue_up(second, waiter)
                await holder.release()
                assert await asyncio.wait_for(task, 1)
            await waiter.release()
            admin.connection_pool.disconnect()  # other tests count connections

    run(main, server)


FAULTS: dict[str, Callable[[redis.Redis, str], Any]] = {
    "connections": lambda admin, name: admin.client_kill_filter(_type="pubsub"),
    "queue": lambda admin, name: admin.delete(f"{name}:arl-queue"),
    "keys": lambda admin, name: admin.flushall(),
}


@pytest.mark.parametrize("lost", FAULTS)
@pytest.mark.wall_clock
def test_waiters_are_served_whatever_the_server_loses(run: Run, server: Server, key: str, lost: str) -> None:
    async def main(first: Client) -> None:
        async with client_of(server) as second:
            holder, waiter = Redisson(first, key=key, ex=1), Redisson(second, key=key, ex=1)
            assert await holder.acquire()
            task = await queue_up(second, waiter)
            assert FAULTS[lost](server.admin(), holder.name)
            if lost == "keys":
                with as_violation():
                    await aeventually(lambda: not holder.is_locked(), 1)
                with pytest.raises(LockLostError):
                    await holder.release()
            else:
                await asyncio.sleep(0.5)  # a renewal
                assert_waits(task, holder)
                assert holder.is_locked()
                await holder.release()
            assert await asyncio.wait_for(task, 2)
            assert_owns(waiter, value_of(server, key))
            await waiter.release()

    run(main, server)


@pytest.mark.parametrize("leave", ["cancel", "close"])
@pytest.mark.wall_clock
def test_a_waiter_that_is_just_granted_the_lock_leaves_nothing(
    run: Run, any_server: Server, key: str, leave: str
) -> None:
    async def main(first: Client) -> None:
        async with client_of(any_server) as second:
            for count in range(12):
                holder, waiter = Redisson(first, key=key), Redisson(second, key=key)
                assert await holder.acquire()
                task = await queue_up(second, waiter)
                releasing = asyncio.create_task(holder.release())
                await iterations(count)
                if leave == "close":
                    await aclose(second)
                else:
                    task.cancel()
                (ended,) = await asyncio.gather(task, return_exceptions=True)
                await releasing
                if ended is True and waiter.is_locked():
                    await waiter.release()
                await aeventually(lambda: not keys_left(any_server, key), 1)

    run(main, any_server)
