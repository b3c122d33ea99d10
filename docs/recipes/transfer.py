"""Transfers in opposite directions, without a deadlock or a lost update."""

import asyncio
import os

from redis.asyncio import Redis

from aioredlock_c import MultiLock


async def transfer(redis: Redis, source: str, target: str, amount: int) -> None:
    async with MultiLock(redis, [f"lock:{source}", f"lock:{target}"]) as hold:
        debit, credit = (int(value or 0) for value in await redis.mget(source, target))
        hold.ensure_held()
        await redis.mset({source: debit - amount, target: credit + amount})


async def main() -> None:
    async with Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost")) as redis:
        one, two = "example:account:1", "example:account:2"
        await asyncio.gather(transfer(redis, one, two, 30), transfer(redis, two, one, 10))
        print(await redis.mget(one, two))


asyncio.run(main())
