"""Leader election with asyncio. Start any number of replicas."""

import asyncio
import contextlib
import os
import signal

from redis.asyncio import Redis

from aioredlock_c import Lock, LockLostError

LEASE = 10.0  # seconds without a leader after a crash, at most
STEP = 1.0  # seconds that one step of the work may take


async def lead(lock: Lock) -> None:
    while True:
        lock.ensure_held(STEP)
        print("leading", flush=True)
        await asyncio.sleep(STEP)


async def campaign(redis: Redis) -> None:
    while True:
        try:
            # Waits for the current leader, and through outages of the server.
            async with Lock(redis, "lock:leader", lease=LEASE, on_lost="cancel") as lock:
                await lead(lock)
        except LockLostError as error:
            print("stepped down:", error, flush=True)


async def main() -> None:
    async with Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost")) as redis:
        task = asyncio.create_task(campaign(redis))
        # Cancellation releases the lock, or ends the wait for it.
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        with contextlib.suppress(asyncio.CancelledError):
            await task


if __name__ == "__main__":
    asyncio.run(main())
