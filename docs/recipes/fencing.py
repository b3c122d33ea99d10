"""Deposits protected by a fencing token: the database rejects a process that was paused past its lease."""

import asyncio
import os
import sqlite3
import sys

from redis.asyncio import Redis

from aioredlock_c import Lock

# CREATE TABLE account (id INTEGER, balance INTEGER, fence INTEGER NOT NULL DEFAULT 0)
db = sqlite3.connect(os.environ.get("BANK", "bank.db"), isolation_level=None)  # autocommit


class StaleTokenError(Exception):
    """A later holder of the lock has claimed the row."""


def change(sql: str, *values: int) -> None:
    if db.execute(sql, values).rowcount != 1:
        raise StaleTokenError


async def deposit(redis: Redis, amount: int) -> None:
    async with Lock(redis, "lock:account:17") as lock:
        number = await lock.fence()
        # 1. Claim the row with the fencing token. This shuts out all earlier holders.
        change("UPDATE account SET fence = ? WHERE id = 17 AND fence < ?", number, number)
        # 2. Read.
        (balance,) = db.execute("SELECT balance FROM account WHERE id = 17").fetchone()
        # 3. Write, unless a later holder has claimed the row.
        change("UPDATE account SET balance = ? WHERE id = 17 AND fence = ?", balance + amount, number)


async def main(amount: int) -> None:
    async with Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost")) as redis:
        try:
            await deposit(redis, amount)
        except StaleTokenError:
            sys.exit("deposit rejected: the fencing token is stale")


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
