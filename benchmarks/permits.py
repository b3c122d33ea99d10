"""Workers that measure a semaphore: ours, or a plain one on a sorted set."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random
import time
import tracemalloc
import uuid
from collections.abc import AsyncIterator, Awaitable
from typing import Protocol

from redis.asyncio import BlockingConnectionPool, Redis

import aioredlock_c

HOST = "127.0.0.1"
LEASE = 300  # seconds, so that no renewal is counted
WAITERS = 100
SAMPLES = 10
BATCH = 100  # permits that are acquired or released together
POLL_INTERVAL = 0.1  # seconds, as in redis-py's lock

ENTER = """
local now = redis.call('TIME')[1]
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now)
if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[1]) then return 0 end
return redis.call('ZADD', KEYS[1], now + ARGV[2], ARGV[3])
"""


class Permit(Protocol):
    def release(self) -> Awaitable[object]: ...


class SortedSetPermit:
    def __init__(self, client: Redis, name: str) -> None:
        self.client, self.name, self.token = client, name, uuid.uuid4().hex

    async def release(self) -> None:
        await self.client.zrem(self.name, self.token)


class SortedSetSemaphore:
    """The usual recipe: each waiter polls. It has no order, renewal or loss detection."""

    def __init__(self, client: Redis, name: str, limit: int) -> None:
        self.client, self.name, self.limit = client, name, limit
        self.enter = client.register_script(ENTER)

    async def acquire(self, *, blocking: bool = True) -> Permit | None:
        permit = SortedSetPermit(self.client, self.name)
        while not await self.enter([self.name], [self.limit, LEASE, permit.token]):
            if not blocking:
                return None
            await asyncio.sleep(POLL_INTERVAL)
        return permit


AnySemaphore = aioredlock_c.Semaphore | SortedSetSemaphore


@contextlib.asynccontextmanager
async def opened(kind: str, port: int, limit: int) -> AsyncIterator[AnySemaphore]:
    """Yield a semaphore with a client of its own."""
    client = Redis(connection_pool=BlockingConnectionPool(host=HOST, port=port, max_connections=8))
    if kind == "ours":
        yield aioredlock_c.Semaphore(client, "api", limit, lease=LEASE)
    else:
        yield SortedSetSemaphore(client, "api", limit)
    await aioredlock_c.aclose(client)
    await client.connection_pool.disconnect()


async def take(semaphore: AnySemaphore, blocking: bool = True) -> Permit:
    permit = await semaphore.acquire(blocking=blocking)
    if permit is None:
        raise RuntimeError("a free permit was refused")
    return permit


class CountingProxy:
    """Counts commands, and round trips: writes that follow a reply on their connection.

    The tests' proxy keeps every command, which `costs` would count as the memory of the waiters.
    """

    def __init__(self, port: int) -> None:
        self.port, self.commands, self.round_trips = port, 0, 0

    async def serve(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection(HOST, self.port)
        has_replied = True  # since the client's last write

        async def forward_commands() -> None:
            nonlocal has_replied
            while data := await from_client.read(1 << 18):
                self.commands += (b"\r\n" + data).count(b"\r\n*")  # each is an array that begins a line
                if has_replied:
                    self.round_trips += 1
                has_replied = False
                to_server.write(data)
            to_server.close()

        async def forward_replies() -> None:
            nonlocal has_replied
            while data := await from_server.read(1 << 18):
                has_replied = True
                to_client.write(data)
            to_client.close()

        with contextlib.suppress(OSError, asyncio.CancelledError):
            await asyncio.gather(forward_commands(), forward_replies())
        to_server.close()
        to_client.close()


async def costs(kind: str, port: int, limit: int, seconds: float) -> dict[str, float]:
    """Measure one client while another holds the permits. Waiting is observed for `seconds`."""
    proxy = CountingProxy(port)
    listener = await asyncio.start_server(proxy.serve, HOST, 0)
    async with (
        opened(kind, listener.sockets[0].getsockname()[1], limit) as measured,
        opened(kind, port, limit) as other,
    ):
        held: list[Permit] = []
        while len(held) < limit:
            held += await asyncio.gather(*(take(other) for _ in range(min(limit - len(held), BATCH))))
        await measured.acquire(blocking=False)  # connects
        last = refusal = 0
        for _ in range(SAMPLES):
            await held.pop(random.randrange(limit)).release()
            before = proxy.round_trips
            permit = await take(measured, blocking=False)
            last += proxy.round_trips - before
            await permit.release()
            del permit  # without it, nothing remembers that the semaphore was full: the worse case
            held.append(await take(other))
            await asyncio.sleep(0.15)
            before = proxy.round_trips
            await measured.acquire(blocking=False)
            refusal += proxy.round_trips - before

        tracemalloc.start()
        waiters = [asyncio.create_task(take(measured)) for _ in range(WAITERS)]
        await asyncio.sleep(0.5)
        gc.collect()
        memory = tracemalloc.get_traced_memory()[0] / WAITERS / 1000
        tracemalloc.stop()
        before = proxy.commands
        await asyncio.sleep(seconds)
        commands = (proxy.commands - before) / seconds
        for first in range(0, limit, BATCH):
            await asyncio.gather(*(permit.release() for permit in held[first : first + BATCH]))
        for waiter in asyncio.as_completed(waiters):
            await (await waiter).release()
    return {"last": last / SAMPLES, "refusal": refusal / SAMPLES, "memory": memory, "commands": commands}


async def common_moment(port: int, processes: int) -> float:
    """Wait until all processes have started, and return the same `time.monotonic()` value in each."""
    async with Redis(host=HOST, port=port) as client:
        if await client.incr("ready") == processes:
            await client.set("moment", time.monotonic())
        while (moment := await client.get("moment")) is None:
            await asyncio.sleep(0.01)
        return float(moment)


async def occupy(kind: str, port: int, limit: int, processes: int, hold: float, seconds: float) -> float:
    """Hold permits for about `hold` seconds each. Return the time held during `seconds`, after a warm-up."""
    start = await common_moment(port, processes) + seconds / 2
    end, tasks = start + seconds, 2 * limit // processes

    async def user(semaphore: AnySemaphore) -> float:
        total = 0.0
        while time.monotonic() < end:
            permit = await take(semaphore)
            entered = time.monotonic()
            await asyncio.sleep(min(hold * random.uniform(0.5, 1.5), end - entered))
            total += max(min(time.monotonic(), end) - max(entered, start), 0)
            await permit.release()
        return total

    async with opened(kind, port, limit) as semaphore:
        return sum(await asyncio.gather(*(user(semaphore) for _ in range(tasks))))
