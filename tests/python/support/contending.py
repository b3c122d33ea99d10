"""Helpers for tests in which several clients contend. Each has its own connection, like another process."""

import asyncio

from support.exclusion import assert_exclusive
from support.forms import done
from support.waiting import aeventually

SHORT, LONG = 0.4, 600  # leases in seconds; a test would time out before a leaked long one ends


async def is_free(lock):
    hold = await done(lock.acquire(blocking=False))
    if hold is not None:
        await done(hold.release())
    return hold is not None


async def outlast_a_lease(form, key):
    form.admin.set(f"{key}-timer", 1, px=int(SHORT * 1200))
    await aeventually(lambda: not form.admin.exists(f"{key}-timer"))


async def queued(form, pattern):
    await aeventually(lambda: form.admin.keys(f"{pattern}:arl-queue"))


async def take_turns(locks, rounds=5):
    inside = []

    async def work(lock):
        for _ in range(rounds):
            async with lock:
                inside.append(lock)
                await lock.redis.ping()
                assert_exclusive(len(inside) == 1)
                inside.pop()

    await asyncio.gather(*map(work, locks))
