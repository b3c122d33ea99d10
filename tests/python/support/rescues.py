"""Hold short leases through calls that keep the GIL, for the tests of the rescue thread."""

import asyncio
import contextlib

import pytest
import redis.asyncio

from aioredlock_c import Lock, LockLostError, aclose, sync
from support.forms import done
from support.gil import keep_gil

LEASE, STALL = 1, 1.6  # seconds


@contextlib.asynccontextmanager
async def connected(url, **options):
    async with redis.asyncio.from_url(url, **options) as client:
        try:
            yield client
        finally:
            await aclose(client)


async def held(client, name="job", **options):
    lock = Lock(client, name, **({"lease": LEASE} | options))
    assert await lock.acquire()
    return lock


def connections_to(server):
    return server.admin().info("stats")["total_connections_received"]


def survives(url, fault=lambda: None, **options):
    """Return whether an asyncio lock and a synchronous one outlast a stall that follows `fault()`."""

    async def main():
        async with connected(url, **options) as client:
            with redis.from_url(url, **options) as blocking:
                locks = await held(client), sync.Lock(blocking, "other", lease=LEASE)
                assert locks[1].acquire()
                fault()
                keep_gil(STALL)
                (outcome,) = {lock.is_locked() for lock in locks}
                for lock in locks:
                    with contextlib.nullcontext() if outcome else pytest.raises(LockLostError):
                        await done(lock.release())
                return outcome

    return asyncio.run(main())
