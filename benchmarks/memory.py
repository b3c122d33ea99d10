"""Worker: the memory of held locks, in a process that does nothing else."""

from __future__ import annotations

import asyncio
import ctypes
import gc
from typing import Any


class _Mallinfo(ctypes.Structure):
    _fields_ = [
        (name, ctypes.c_size_t)
        for name in (
            "arena",
            "ordblks",
            "smblks",
            "hblks",
            "hblkhd",
            "usmblks",
            "fsmblks",
            "uordblks",
            "fordblks",
            "keepcost",
        )
    ]


def malloced() -> int:
    """Return the bytes that glibc's malloc has allocated, or 0 with another malloc."""
    gc.collect()
    try:
        mallinfo2 = ctypes.CDLL(None).mallinfo2
    except AttributeError:
        return 0
    mallinfo2.restype = _Mallinfo
    info = mallinfo2()
    return int(info.uordblks + info.hblkhd)


async def held(url: str, count: int) -> dict[str, int]:
    """Return the bytes by which the process grows when it holds `count` locks, each renewed at least once.

    This needs PYTHONMALLOC=malloc, because Python otherwise allocates small objects itself.
    """
    from redis.asyncio import Redis

    from aioredlock_c import Redisson

    client: Any = Redis.from_url(url)
    keys = [f"held{i}" for i in range(count + 100)]
    kept: list[Any] = []

    async def hold(some: list[str]) -> None:
        for key in some:
            lock = Redisson(client, key=key, ex=3)
            if not await lock.acquire():
                raise RuntimeError(f"{key} was not acquired")
            kept.append(lock)

    await hold(keys[count:])
    before = malloced()
    await hold(keys[:count])
    await asyncio.sleep(2.2)  # two renewals of each
    grown = malloced() - before
    lost = sum(not lock.is_locked() for lock in kept)
    for i in range(0, len(kept), 500):
        await asyncio.gather(*(lock.release() for lock in kept[i : i + 500]))
    await client.aclose()
    return {"bytes": grown, "lost": lost}
