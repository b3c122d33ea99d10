"""Workers that run many clients of one lock. Each client has its own connection, as a separate process would."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from redis.asyncio import Redis

import aioredlock_c

KEY = "job"
TIMEOUT = 60  # seconds; the TTL of the locks that are not renewed
WAIT_LIMIT = 1.0  # seconds
MAX_PAUSE = 0.2  # seconds between two waits of a client under overload
QUEUE_SECONDS = 1.0  # the time that clients are given to begin their waits
CONNECT_BATCH = 50  # clients that connect together; more could overflow the proxy's backlog


class AnyLock(Protocol):
    def acquire(self) -> Awaitable[object]: ...

    def release(self) -> Awaitable[object]: ...


class CancelledWait:
    """A `Lock` whose wait is limited by asyncio, which cancels it."""

    def __init__(self, client: Redis, limit: float | None) -> None:
        self._lock, self._limit = aioredlock_c.Lock(client, KEY), limit

    async def acquire(self) -> bool:
        try:
            return await asyncio.wait_for(self._lock.acquire(), self._limit)
        except asyncio.TimeoutError:
            return False

    async def release(self) -> None:
        await self._lock.release()


# Each function takes a client and a wait limit. `Redisson` keeps its default limit of about 2.3 seconds.
LOCKS: dict[str, Callable[[Redis, float | None], AnyLock]] = {
    "Lock": lambda client, limit: aioredlock_c.Lock(client, KEY, blocking_timeout=limit),
    "cancelled Lock": CancelledWait,
    "timed Lock": lambda client, limit: aioredlock_c.Lock(client, KEY, TIMEOUT, blocking_timeout=limit),
    "Redisson": lambda client, _: aioredlock_c.Redisson(client, key=KEY),
    "reader": lambda client, limit: aioredlock_c.ReadWriteLock(client, KEY, blocking_timeout=limit).read,
    "writer": lambda client, limit: aioredlock_c.ReadWriteLock(client, KEY, blocking_timeout=limit).write,
    "redis-py": lambda client, limit: client.lock(KEY, TIMEOUT, blocking_timeout=limit),
}


@dataclass
class Hold:
    """The times at which an acquire returned and its release began."""

    entered: float
    left: float


class Holds:
    """Records the holds of a run, and counts those that break mutual exclusion."""

    def __init__(self) -> None:
        self.finished: list[Hold] = []
        self.overlaps = 0
        self._holders: list[str] = []  # their kinds

    @contextlib.asynccontextmanager
    async def attempt(self, kind: str, client: Redis, limit: float | None = None) -> AsyncIterator[bool]:
        """Wait for a lock of `LOCKS`, and yield whether it is held during the block."""
        lock = LOCKS[kind](client, limit)
        if not await lock.acquire():
            yield False
            return
        entered = time.monotonic()
        self.overlaps += any((kind, other) != ("reader", "reader") for other in self._holders)
        self._holders.append(kind)
        try:
            yield True
        finally:
            self._holders.remove(kind)
            self.finished.append(Hold(entered, time.monotonic()))
            await lock.release()

    async def use(self, kind: str, client: Redis, seconds: float, limit: float | None = None) -> float:
        """Wait for a lock and hold it for `seconds`. Return the time at which the wait ended."""
        async with self.attempt(kind, client, limit) as acquired:
            ended = time.monotonic()
            if acquired:
                await asyncio.sleep(seconds)
        return ended

    def share(self, start: float, end: float) -> float:
        """Return the fraction of this period in which the lock was held."""
        held = sum(max(0.0, min(hold.left, end) - max(hold.entered, start)) for hold in self.finished)
        return held / (end - start)


@contextlib.asynccontextmanager
async def connected(kind: str, url: str, count: int) -> AsyncIterator[Sequence[Redis]]:
    """Yield `count` clients that have opened the connection which this kind of lock uses."""

    async def connect(client: Redis) -> None:
        name = f"warm-{id(client)}"
        async with client.lock(name) if kind == "redis-py" else aioredlock_c.Lock(client, name):
            pass

    gc.disable()  # a collection would pause all clients at once, unlike in separate processes
    clients = [Redis.from_url(url) for _ in range(count)]
    for first in range(0, count, CONNECT_BATCH):
        await asyncio.gather(*map(connect, clients[first : first + CONNECT_BATCH]))
    yield clients
    await asyncio.gather(*map(aioredlock_c.aclose, clients))
    await asyncio.gather(*(client.aclose() for client in clients))


async def median_round_trip(url: str, start: float, end: float) -> float:
    """Return the median seconds of a PING in this period. They grow if the machine cannot keep up with the fleet."""
    samples: list[float] = []
    async with Redis.from_url(url) as client:
        await client.ping()
        await asyncio.sleep(start - time.monotonic())
        while not samples or time.monotonic() < end:
            sent = time.monotonic()
            await client.ping()
            samples.append(time.monotonic() - sent)
            await asyncio.sleep(0.1)
    return statistics.median(samples)


async def overload(
    kind: str, url: str, count: int, hold: float, warm_up: float, seconds: float
) -> dict[str, float]:
    """Let all clients wait for the lock again and again. Measure the share of `seconds` in which it is held."""
    holds = Holds()

    async def contend(client: Redis, end: float) -> None:
        await asyncio.sleep(random.uniform(0, WAIT_LIMIT))
        while time.monotonic() < end:
            await holds.use(kind, client, hold, WAIT_LIMIT)
            await asyncio.sleep(random.uniform(0, MAX_PAUSE))

    async with connected(kind, url, count) as clients:
        start = time.monotonic() + warm_up
        end = start + seconds
        round_trip = asyncio.create_task(median_round_trip(url, start, end))
        await asyncio.gather(round_trip, *(contend(client, end) for client in clients))
    return {"held": holds.share(start, end), "round trip": round_trip.result(), "overlaps": holds.overlaps}


async def readers(reader: str, writer: str, url: str, count: int, hold: float) -> dict[str, float]:
    """Queue readers and then a second writer behind a writer. Measure the seconds from its release to their entry."""
    holds = Holds()
    async with connected(writer, url, count + 2) as (first, second, *clients):
        async with holds.attempt(writer, first):
            reads = asyncio.gather(*(holds.use(reader, client, hold) for client in clients))
            await asyncio.sleep(QUEUE_SECONDS)
            write = asyncio.create_task(holds.use(writer, second, hold))
            await asyncio.sleep(QUEUE_SECONDS)
            released = time.monotonic()
        last_reader, next_writer = max(await reads) - released, await write - released
    return {"last reader": last_reader, "next writer": next_writer, "overlaps": holds.overlaps}


async def idle(kind: str, url: str, count: int, warm_up: float, seconds: float) -> dict[str, float]:
    """Let clients wait for a lock that stays held. Return the start of a period of `seconds` in which all waited."""
    holds = Holds()

    async def wait(client: Redis) -> None:
        await asyncio.sleep(random.uniform(0, QUEUE_SECONDS))
        await holds.use(kind, client, 0, limit=warm_up + seconds)

    async with connected(kind, url, count + 1) as (holder, *clients), holds.attempt(kind, holder):
        start = time.monotonic() + warm_up
        await asyncio.gather(*map(wait, clients))
    return {"start": start, "overlaps": holds.overlaps}
