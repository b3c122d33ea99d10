"""`protect_locks`, and the record of which clients are protected. The engine enforces it (src/core/barrier.c)."""

from __future__ import annotations

import contextlib
import math
import operator
from dataclasses import dataclass, field
from typing import SupportsIndex

from .. import _arguments
from .._arguments import Seconds
from .._clients.kinds import uses_fakeredis
from .._clients.redis_py import pool_or_client
from .._clients.types import Client
from .._compat import clock
from .._compat.weak import WeakKeys
from .._core import _sessions
from .._log import log
from .._transport.detect import effective_client, has_test_double, pinned, pools_of
from .._transport.relay import Relay

MAX_REPLICAS = 1000
MIN_RESTARTS = 2  # restarts of the grace period until a warning; a planned Sentinel failover causes one
MIN_SAMPLE_INTERVAL = 0.02  # seconds; the server's clock may show no progress between closer replies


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


class GracePeriods:
    """Notices that the grace period of one session's server keeps restarting. This affects only messages."""

    def __init__(self, protection: Protection) -> None:
        self._protection = protection
        self._restarts = 0
        self._seconds_left, self._sampled_at = 0.0, -math.inf  # the latter by clock.monotonic()

    def record(self, text: str, seconds_left: float) -> None:
        """Record and log that the engine has rejected a grant, with this text, because of a grace period."""
        now = clock.monotonic()
        if now < self._sampled_at + MIN_SAMPLE_INTERVAL:
            return
        was_reported = self._keeps_restarting()
        if self._is_long_over():
            self._restarts = 0
        elif seconds_left >= self._seconds_left:  # both are by the server's clock, so latency has no effect
            self._restarts += 1
        self._seconds_left, self._sampled_at = seconds_left, now
        if not self._keeps_restarting():
            self._protection.warn_of_grace_period(text, seconds_left)
        elif not was_reported:
            log.warning("%s", self.explain(text))

    def explain(self, text: str) -> str:
        """Return an error's text, or an explanation instead if it is about a grace period that keeps restarting."""
        if not self._keeps_restarting() or not text.startswith("the grace period of protect_locks()"):
            return text
        cause = (
            "A replica probably reconnects or syncs in a loop, which sync_full and sync_partial_ok in the primary's "
            "INFO stats would show: repair or stop that replica. Otherwise look for"
            if self._protection.replicas
            else "Look for"
        )
        return (
            f"the grace period of protect_locks() keeps restarting, at least {self._restarts} times so far, and no "
            f"lock is granted until it has run for {self._protection.grace:g} s ({self._seconds_left:.1f} s left). "
            f"{cause} repeated restarts or failovers of the server, or for deletions of the keys arl-term*"
        )

    def _is_long_over(self) -> bool:
        return clock.monotonic() > self._sampled_at + self._seconds_left + self._protection.grace

    def _keeps_restarting(self) -> bool:
        return self._restarts >= MIN_RESTARTS and not self._is_long_over()


# Not a PerPool, which compares by identity: a transparent proxy of a pool must not escape its protection.
_protected: WeakKeys[object, Protection] = WeakKeys()


def protect_locks(redis: Client, *, replicas: SupportsIndex, grace: Seconds = 10.0) -> None:
    """Preserve the mutual exclusion of a client's locks through a failover or a restart of the server.

    The cost is availability. No lock is granted for `grace` seconds after each failover or restart, and after the first
    use of a server. If `replicas` is above 0, the same applies after a replica has connected.

    Call this function before the client's first acquisition, with the same values in every process. It applies to all
    clients that share the connection pool, does no I/O, and has no effect on fakeredis or `testing.server()`.

    A protected client cannot be used with `ReadWriteLock` or `acquire(token=...)`. If its address leads to several
    shards, as that of a serverless cluster does, acquiring raises the client's `ResponseError`.

    Args:
        redis: An asyncio or a synchronous client.
        replicas: The number of replicas that must acknowledge each grant and renewal, from 0 to 1000. Use `n // 2`,
            where `n` is the number of servers, including the primary and any that are unreachable. Zero protects
            against restarts, and against failovers in which the primary has died and stays down.
        grace: The grace period, from 0.05 to 1e9 seconds. A holder that cannot reach the server loses its lock after at
            most this time.

    Raises:
        TypeError: The client is a `Relay` or is not supported, or an argument has the wrong type.
        ValueError: `replicas` or `grace` is out of range.
        RuntimeError: The client already has unprotected locks, or is protected with other values.
    """
    protection = Protection(_replica_count(replicas), _arguments.ttl("grace", grace))
    if has_test_double():
        # Under testing.server() the client may be a mock. A real client is registered, since it may outlive the test.
        with contextlib.suppress(TypeError, RuntimeError):
            _register(redis, protection)
    else:
        pools_of(redis, blocking=None)
        _register(pinned(redis), protection)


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
    has_session = any(each.route.client_of(each.pool()) is owner for each in _sessions())
    if has_session and _protected.get(owner) is None:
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
    if isinstance(client, Relay):  # a relay around a protected client must not bypass the protection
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
