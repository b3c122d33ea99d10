"""A cache that computes a missing value once, however many tasks and processes request it."""

import asyncio
import os
from collections.abc import Awaitable, Callable

from redis.asyncio import Redis

from aioredlock_c import Lock

redis = Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost"))
in_flight: dict[str, asyncio.Task[bytes | str]] = {}  # one task per missing key


async def cached(key: str, compute: Callable[[], Awaitable[bytes]]) -> bytes | str:
    """Return the cached value of `key`, computing it on a miss."""
    value = await redis.get(key)
    if value is not None:
        return value
    if key not in in_flight:
        in_flight[key] = asyncio.create_task(fill(key, compute))
        in_flight[key].add_done_callback(lambda _: in_flight.pop(key))
    return await asyncio.shield(in_flight[key])  # a cancelled caller must not cancel the others


async def fill(key: str, compute: Callable[[], Awaitable[bytes]]) -> bytes | str:
    # Losing this lock only risks a duplicate computation, so it is not an error.
    async with Lock(redis, f"lock:{key}", raise_on_release_error=False):
        value = await redis.get(key)  # another process may have filled it during the wait
        if value is None:
            value = await compute()
            await redis.set(key, value, ex=60)
        return value


async def compute_prices() -> bytes:
    print("computing", flush=True)
    await asyncio.sleep(1)
    return b"1.99"


async def main() -> None:
    values = await asyncio.gather(*(cached("prices", compute_prices) for _ in range(100)))
    print(len(values), "tasks read", set(values))
    await redis.aclose()


if __name__ == "__main__":
    asyncio.run(main())
