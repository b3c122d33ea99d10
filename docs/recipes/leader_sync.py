"""Leader election without asyncio. Start any number of replicas."""

import os
import signal
import sys
import time

from redis import Redis

from aioredlock_c.sync import Lock, LockLostError

LEASE = 10.0  # seconds without a leader after a crash, at most
STEP = 1.0  # seconds that one step of the work may take


def lead(lock: Lock) -> None:
    while True:
        lock.ensure_held(STEP)  # raises LockLostError, which ends the term
        print("leading", flush=True)
        time.sleep(STEP)


def campaign(redis: Redis) -> None:
    while True:
        try:
            # Waits for the current leader, and through outages of the server.
            with Lock(redis, "lock:leader", lease=LEASE) as lock:
                lead(lock)
        except LockLostError as error:
            print("stepped down:", error, flush=True)


def main() -> None:
    # SystemExit releases the lock, or ends the wait for it.
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit())
    with Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost")) as redis:
        campaign(redis)


if __name__ == "__main__":
    main()
