"""What a worker can be told to do."""

from __future__ import annotations

import inspect
from contextlib import suppress
from dataclasses import dataclass

import redis

# Seconds. Longer than a failover takes, or a missing grace period would cause no overlap.
GRACE = 6.0
SERVICE = "locks"  # the name that the sentinels monitor
ISOLATED_USER = "isolated"  # the gates identify its connections


async def resolved(result):
    return await result if inspect.isawaitable(result) else result


class Majority:
    """More than half of a semaphore's permits. Two holders at once would exceed its limit."""

    def __init__(self, api, client, key: str, lease: float, limit: int) -> None:
        self._semaphore = api.Semaphore(client, key, limit, timeout=lease, renew=True)
        self._needed, self._permits = limit // 2 + 1, []

    async def acquire(self) -> bool:
        try:
            while len(self._permits) < self._needed:
                self._permits.append(await resolved(self._semaphore.acquire()))
        except Exception:
            await self.release()
            raise
        return True

    def is_locked(self) -> bool:
        return all(permit.is_locked() for permit in self._permits)

    async def release(self) -> None:
        for permit in self._permits:
            with suppress(redis.RedisError, redis.exceptions.RedisClusterException):
                await resolved(permit.release())


# `api` is aioredlock_c or aioredlock_c.sync; the first word of a name is the class. The object needs acquire() and
# release(). Either it or the result of acquire() needs is_locked(). Further keys must start with `key`.
PRIMITIVES = {
    "Lock": lambda api, client, key, lease: api.Lock(client, key, timeout=lease, renew=True),
    "Lock without renewal": lambda api, client, key, lease: api.Lock(client, key, timeout=lease),
    "Redisson": lambda api, client, key, lease: api.Redisson(client, key, ex=lease, retry_count=None),
    "Semaphore": lambda api, client, key, lease: Majority(api, client, key, lease, limit=1),
    "Semaphore of 9": lambda api, client, key, lease: Majority(api, client, key, lease, limit=9),
    "RLock": lambda api, client, key, lease: api.RLock(client, key, lease=lease),
    "MultiLock": lambda api, client, key, lease: api.MultiLock(client, [key, f"{key}:second"], lease=lease),
    "ReadWriteLock reader": lambda api, client, key, lease: api.ReadWriteLock(client, key, lease=lease).read,
    "ReadWriteLock writer": lambda api, client, key, lease: api.ReadWriteLock(client, key, lease=lease).write,
}
# What the contender acquires against each side of a ReadWriteLock, which protect_locks() does not support.
OPPOSITE_SIDE = {
    "ReadWriteLock reader": "ReadWriteLock writer",
    "ReadWriteLock writer": "ReadWriteLock reader",
}


@dataclass(frozen=True)
class Job:
    """Acquire one lock again and again.

    Attributes:
        form: "asyncio", "sync", or "blocked": asyncio, with a loop that is blocked while the lock is held.
        topology: "direct", "sentinel" or "cluster".
        ports: Those of the server, the sentinels or the cluster nodes.
        authority: The file of the certificate authority, for TLS.
        isolated: Log in as ISOLATED_USER.
        hold: Seconds until the lock is released; by default it is held until it is lost.
        turns: How often to hold it.
    """

    key: str
    primitive: str
    form: str
    protected: bool
    lease: float
    topology: str
    ports: list[int]
    authority: str | None
    isolated: bool = False
    hold: float = float("inf")
    turns: float = float("inf")
