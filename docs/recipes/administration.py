"""Release and inspect the locks of other processes."""

from redis.asyncio import Redis

from aioredlock_c.holders import Holders


async def force_release(url: str, name: str) -> int:
    """Release the lock, or all permits of the semaphore. Return the number of released keys."""
    async with Redis.from_url(url) as redis:
        holders = Holders(redis)
        return sum([await holders.release(held) async for held in holders.of(name)])


async def permits_in_use(redis: Redis, name: str, limit: int) -> int:
    """Count the holders of a semaphore, or the running calls of `@locked(limit=...)` with that key."""
    return await redis.exists(*(f"{name}:permit-{number}" for number in range(1, limit + 1)))


async def seconds_left(redis: Redis, name: str) -> float | None:
    """Return the TTL of a `Lock`: None if it is free, and infinity if it never expires."""
    milliseconds = await redis.pttl(name)
    if milliseconds == -2:
        return None
    return float("inf") if milliseconds == -1 else milliseconds / 1000
