"""The locks that are compared. Each is used as its documentation recommends, and all use the same keys."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
from collections.abc import AsyncIterator, Callable
from typing import Any

EX = 10  # seconds; the TTL of every lock here, and the default lease of Lock

Make = Callable[[str], Any]  # creates the lock for a key, as an async context manager


@contextlib.asynccontextmanager
async def opened(
    kind: str, url: str, warm: int = 1, replicas: int | None = None, **arguments: Any
) -> AsyncIterator[Make]:
    """Yield a function that creates locks of `kind`. Their client already has `warm` open connections.

    The kinds are "ours" (a renewed Lock), "our timed Lock", "our Redisson", "redis-py" (its asyncio Lock),
    "ours behind a proxy", "aioredlock-py", and "python-redis-lock", which blocks the loop and so suits only a process
    with one task.
    `arguments` are options of "ours". With `replicas`, the client's locks are protected.
    """
    from redis.asyncio import Redis

    client: Any = Redis.from_url(url)
    try:
        await asyncio.gather(*(client.ping() for _ in range(warm)))
        if replicas is not None:
            from aioredlock_c import Lock, protect_locks

            protect_locks(client, replicas=replicas)
            async with Lock(client, "warm"):  # waits for the grace period
                pass
        make = _maker(kind, client, url, arguments)
        async with make("warm"):
            pass
        yield make
    finally:
        await client.aclose()


class Blocking:
    """Adapts a synchronous lock to `async with`."""

    def __init__(self, lock: Any) -> None:
        self._lock = lock

    async def __aenter__(self) -> Any:
        return self._lock.acquire()

    async def __aexit__(self, *exc: object) -> None:
        self._lock.release()


def _maker(kind: str, client: Any, url: str, arguments: dict[str, Any]) -> Make:
    if kind == "ours":
        from aioredlock_c import Lock

        return lambda key: Lock(client, f"redisson:{key}", **arguments)
    if kind == "ours behind a proxy":
        from support.client_proxies import ContextProxy

        return _maker("ours", ContextProxy(client), url, arguments)
    if kind == "our Redisson":
        from aioredlock_c import Redisson

        return lambda key: Redisson(client, key=key, ex=EX)
    if kind == "our timed Lock":
        from aioredlock_c import Lock

        return lambda key: Lock(client, f"redisson:{key}", timeout=EX)
    if kind == "redis-py":
        return lambda key: client.lock(f"redisson:{key}", timeout=EX)
    if kind == "python-redis-lock":
        import redis

        blocking = redis.Redis.from_url(url)
        return lambda key: Blocking(importlib.import_module("redis_lock").Lock(blocking, key, expire=EX))
    from benchmarks.aioredlock_py import AioredlockPy

    return lambda key: AioredlockPy(client, key=key, ex=EX)
