"""The locks that are compared, each opened the way its own documentation says, all on the same keys."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
from collections.abc import AsyncIterator, Callable
from typing import Any

EX = 10  # seconds; the TTL of every lock here, unless a scenario passes `ex`

Make = Callable[[str], Any]  # key -> an asynchronous context manager, one for each use


@contextlib.asynccontextmanager
async def opened(
    kind: str, url: str, warm: int = 1, replicas: int | None = None, **arguments: Any
) -> AsyncIterator[Make]:
    """A maker of locks of `kind` for the time of the block, its connections (`warm` of them) open already.

    Kinds: `ours`, a Redisson; `our Lock`; `redis-py`, its asyncio Lock; `aioredlock-py`, its commands on its schedule;
    `python-redis-lock`, which blocks its loop:
    for a process of one task. `arguments` are for `ours`. With `replicas`, the client's locks are protected.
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
    """A lock of a library that knows no event loop."""

    def __init__(self, lock: Any) -> None:
        self._lock = lock

    async def __aenter__(self) -> Any:
        return self._lock.acquire()

    async def __aexit__(self, *exc: object) -> None:
        self._lock.release()


def _maker(kind: str, client: Any, url: str, arguments: dict[str, Any]) -> Make:
    if kind == "ours":
        from aioredlock_c import Redisson

        arguments = {"ex": EX, **arguments}
        return lambda key: Redisson(client, key=key, **arguments)
    if kind == "our Lock":
        from aioredlock_c import Lock

        return lambda key: Lock(client, f"redisson:{key}", timeout=EX)
    if kind == "redis-py":
        return lambda key: client.lock(f"redisson:{key}", timeout=EX)
    if kind == "python-redis-lock":
        import redis

        blocking = redis.Redis.from_url(url)
        return lambda key: Blocking(importlib.import_module("redis_lock").Lock(blocking, key, expire=EX))
    from benchmarks.standin import StandIn

    return lambda key: StandIn(client, key=key, ex=EX)
