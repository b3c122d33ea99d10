"""`protect_locks`, and the record of which clients are protected. The engine enforces it (src/core/barrier.c)."""

from __future__ import annotations

import contextlib
import math
import operator
from dataclasses import dataclass, field
from typing import SupportsIndex

from .. import _arguments
from .._arguments import Seconds
from .._clients.redis_py import pool_or_client
from .._clients.types import Client
from .._compat import clock
from .._compat.weak import WeakKeys
from .._core import _sessions
from .._log import log
from .._transport.detect import effective_client, has_test_double, is_blocking, pools_of, uses_fakeredis
from .._transport.relay import Relay

MAX_REPLICAS = 1000


@dataclass
class Protection:
    """The arguments of `protect_locks` for one pool or cluster client."""

    replicas: int
    grace: float  # seconds
    _grace_ends_at: float = field(default=-math.inf, compare=False)  # by clock.monotonic()

    def warn_of_grace_period(self, text: str, seconds_left: float) -> None:
        """Log one warning for each grace period, however many locks and event loops run into it."""
        previous, ends_at = self._grace_ends_at, clock.monotonic() + seconds_left
        self._grace_ends_at = max(previous, ends_at)
        if ends_at > previous + self.grace / 2:  # estimates of the same end differ by the latency
            log.warning("%s", text)


# Not a PerPool, which compares by identity: a transparent proxy of a pool must not escape its protection.
_protected: WeakKeys[object, Protection] = WeakKeys()


def protect_locks(redis: Client, *, replicas: SupportsIndex, grace: Seconds = 10.0) -> None:
    """Preserve the mutual exclusion of a client's locks through a failover or a restart of the server.

    The cost is availability: no lock is granted for `grace` seconds after each failover or restart, after the first
    use of a server, and with `replicas` above 0 after a replica has connected. Call this before the client's first
    acquisition, with the same values in every process. It applies to all clients that share the connection pool, does
    no I/O, and has no effect on fakeredis or `testing.server()`.

    A protected client cannot be used with `ReadWriteLock` or `acquire(token=...)`. If its address leads to several
    shards, as that of a serverless cluster does, acquiring raises the client's `ResponseError`.

    Args:
        redis: An asyncio or a synchronous client.
        replicas: The number of replicas that must acknowledge each grant and renewal, from 0 to 1000. Use `n // 2` for
            `n` servers, counting the primary and unreachable servers. Zero protects against restarts, and against
            failovers in which the primary has died and stays down.
        grace: The grace period, from 0.05 to 1e9 seconds. It is also the longest that a holder keeps a lock without
            reaching the server.

    Raises:
        TypeError: The client is a `Relay` or is not supported, or an argument has the wrong type.
        ValueError: `replicas` or `grace` is out of range.
        RuntimeError: The client already has unprotected locks, or is protected with other values.
    """
    protection = Protection(_replica_count(replicas), _arguments.ttl("grace", grace))
    if has_test_double():
        # The client may be a mock. A real one may outlive the test double, and must be protected then.
        with contextlib.suppress(TypeError, RuntimeError):
            _register(redis, protection)
    else:
        pools_of(redis, is_blocking(redis))
        _register(redis, protection)


def _replica_count(value: SupportsIndex) -> int:
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        raise TypeError(f"replicas must be an int, not {type(value).__name__}")
    if not 0 <= operator.index(value) <= MAX_REPLICAS:
        raise ValueError(f"replicas must be from 0 to {MAX_REPLICAS}, not {operator.index(value)}")
    return operator.index(value)


def _register(redis: Client, protection: Protection) -> None:
    if isinstance(redis, Relay):
        raise TypeError(
            "redis must not be a Relay: protect_locks() needs its own connection to the server. "
            "Pass a redis-py or valkey-py client"
        )
    if uses_fakeredis(redis):
        return
    owner = pool_or_client(redis)
    if _protected.get(owner) is None and any(
        each.route.client_of(each.pool()) is owner for each in _sessions()
    ):
        raise RuntimeError(
            "This client's connection pool already has unprotected locks: call protect_locks() before its first lock"
        )
    current = _protected.setdefault(owner, protection)
    if current != protection:
        raise RuntimeError(
            f"protect_locks() was already called for this client's connection pool with replicas={current.replicas}, "
            f"grace={current.grace}, which cannot change to replicas={protection.replicas}, grace={protection.grace}. "
            "Use the same values, or a client with another pool"
        )


def protection_of(client: object) -> Protection | None:
    """Return the protection that applies to a client's locks now, without I/O."""
    client = effective_client(client)
    if isinstance(client, Relay):  # it must not bypass the protection of the client that it wraps
        client = getattr(client.execute_command, "__self__", client)
    owner = pool_or_client(client)
    try:
        return _protected.get(owner)
    except TypeError:  # it is not hashable or has no weak references, so it was never registered
        return None


def is_protected(client: object) -> bool:
    """Tell, without I/O, whether `protect_locks` applies. False for fakeredis and under `testing.server()`."""
    return protection_of(client) is not None


def reject_user_token(client: object, name: str) -> None:
    """Raise TypeError if the client is protected: redis-py's code would acquire the lock without protection."""
    if is_protected(client):
        raise TypeError(
            f"lock {name!r}: protect_locks() cannot protect a lock with your own token or do_acquire(). "
            "Acquire it without them, or through a client with another connection pool"
        )
