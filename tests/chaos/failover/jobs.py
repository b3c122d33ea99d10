"""What a worker can be told to do."""

from __future__ import annotations

from dataclasses import dataclass

# Seconds. Longer than a failover takes, or a missing grace period would cause no overlap.
GRACE = 6.0
SERVICE = "locks"  # the name that the sentinels monitor
ISOLATED_USER = "isolated"  # the gates identify its connections

# `api` is aioredlock_c or aioredlock_c.sync; the first word of a name is the class. The object needs acquire() and
# release(). Either it or the result of acquire() needs is_locked(). Further keys must start with `key`.
PRIMITIVES = {
    "Lock": lambda api, client, key, lease: api.Lock(client, key, timeout=lease, renew=True),
    "Lock without renewal": lambda api, client, key, lease: api.Lock(client, key, timeout=lease),
    "Redisson": lambda api, client, key, lease: api.Redisson(client, key, ex=lease, retry_count=None),
    "Semaphore": lambda api, client, key, lease: api.Semaphore(client, key, 1, timeout=lease, renew=True),
    "RLock": lambda api, client, key, lease: api.RLock(client, key, lease=lease),
    "MultiLock": lambda api, client, key, lease: api.MultiLock(client, [key, f"{key}:second"], lease=lease),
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
