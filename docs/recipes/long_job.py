"""A long-running job that stops when its lock is lost, and releases the lock on SIGTERM."""

import asyncio
import os
import signal
import sys

from redis.asyncio import Redis

from aioredlock_c import Lock, LockLostError


async def import_orders(redis: Redis) -> None:
    async with Lock(redis, "lock:import-orders", on_lost="cancel") as lock:
        for page in range(60):
            await asyncio.sleep(0.5)  # fetch a page; cancelled if the lock is lost
            lock.ensure_held(2)  # raises unless 2 s of the lease are left
            print("page", page, "written", flush=True)


async def main() -> None:
    async with Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost")) as redis:
        job = asyncio.create_task(import_orders(redis))
        # Without a handler, SIGTERM would leave the lock to expire.
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, job.cancel)
        try:
            await job
        except LockLostError as error:
            sys.exit(f"stopped: {error}")
        except asyncio.CancelledError:
            sys.exit("stopped by SIGTERM")


asyncio.run(main())
