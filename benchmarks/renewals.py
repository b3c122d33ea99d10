"""Workers that hold many leases. They measure the cost of renewals, and how much renewals delay an acquire."""

from __future__ import annotations

import asyncio
import time
from typing import Any

from benchmarks.stats import Spread

EX = 3  # seconds, so each lease is renewed about once per second


async def _hold(client: Any, count: int) -> list[Any]:
    """Acquire `count` locks, 500 at a time."""
    from aioredlock_c import Redisson

    kept = [Redisson(client, key=f"renewed{i}", ex=EX) for i in range(count)]
    for i in range(0, count, 500):
        if not all(await asyncio.gather(*(lock.acquire() for lock in kept[i : i + 500]))):
            raise RuntimeError("a lock was not acquired")
    return kept


async def _release_all(client: Any, kept: list[Any]) -> None:
    for i in range(0, len(kept), 500):
        await asyncio.gather(*(lock.release() for lock in kept[i : i + 500]))
    await client.aclose()


async def _script_calls(client: Any) -> int:
    """Return how often the server has executed EVALSHA."""
    return int((await client.info("commandstats")).get("cmdstat_evalsha", {}).get("calls", 0))


async def cost(url: str, count: int, seconds: float) -> dict[str, float]:
    """Only hold the locks. Return the CPU seconds, the renewals that the server executed, and the locks lost."""
    from redis.asyncio import Redis

    client: Any = Redis.from_url(url)
    kept = await _hold(client, count)
    await asyncio.sleep(1)
    calls, cpu = await _script_calls(client), time.process_time()
    await asyncio.sleep(seconds)
    cpu, calls = time.process_time() - cpu, await _script_calls(client) - calls
    lost = sum(not lock.is_locked() for lock in kept)
    await _release_all(client, kept)
    return {"cpu": cpu, "renewals": calls, "lost": lost}


async def _probe(client: Any, seconds: float) -> list[float]:
    """Acquire a free key every few milliseconds, and return the milliseconds that each acquire took."""
    from aioredlock_c import Redisson

    took = []
    end = time.perf_counter() + seconds
    while time.perf_counter() < end:
        lock = Redisson(client, key="probe", ex=EX)
        begin = time.perf_counter()
        if not await lock.acquire():
            raise RuntimeError("the probe was not acquired")
        took.append((time.perf_counter() - begin) * 1e3)
        await lock.release()
        await asyncio.sleep(0.001)
    return took


async def acquire_latency(url: str, count: int, seconds: float) -> dict[str, float]:
    """Return the median and the longest acquire in ms while `count` locks are held, and the median without them."""
    from redis.asyncio import Redis

    client: Any = Redis.from_url(url)
    alone = await _probe(client, seconds)
    kept = await _hold(client, count)
    await asyncio.sleep(0.5)
    loaded = await _probe(client, seconds)
    await _release_all(client, kept)
    return {"alone": Spread.of(alone).median, "max": max(loaded), "median": Spread.of(loaded).median}
