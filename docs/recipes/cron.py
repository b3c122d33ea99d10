"""A nightly job that is scheduled on several machines and runs on one of them."""

import asyncio
import os
import sys
from datetime import datetime, timezone

from redis.asyncio import Redis

from aioredlock_c import Lock, LockNotAcquiredError

URL = os.environ.get("REDIS_URL", "redis://localhost")
WAIT_TIMEOUT = 7200  # seconds that a machine waits for the lock
JOB_TIMEOUT = 3600  # seconds; without it, a hung job would hold the lock forever


async def job() -> None:
    print("working", flush=True)
    await asyncio.sleep(1)


async def main() -> None:
    today = datetime.now(timezone.utc).date().isoformat()
    async with Redis.from_url(URL, decode_responses=True) as redis:
        # The other machines wait here, and take over if this one fails.
        async with Lock(redis, "lock:nightly", blocking_timeout=WAIT_TIMEOUT, on_lost="cancel"):
            if await redis.get("nightly:done") != today:
                await asyncio.wait_for(job(), JOB_TIMEOUT)
                await redis.set("nightly:done", today)


if __name__ == "__main__":
    try:
        asyncio.run(main())
    except LockNotAcquiredError as error:
        sys.exit(f"the job is still running on another machine: {error}")
