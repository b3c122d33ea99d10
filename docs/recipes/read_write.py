"""Searches run concurrently, but never during a rebuild."""

import asyncio
import os

from redis.asyncio import Redis

from aioredlock_c import ReadWriteLock


async def search(index: ReadWriteLock) -> None:
    async with index.read:
        print("searching")


async def rebuild(index: ReadWriteLock) -> None:
    async with index.write:
        print("rebuilding")
        await asyncio.sleep(0.1)
        print("rebuilt")


async def main() -> None:
    async with Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost")) as redis:
        index = ReadWriteLock(redis, "lock:index")
        await asyncio.gather(search(index), rebuild(index), search(index))


asyncio.run(main())
