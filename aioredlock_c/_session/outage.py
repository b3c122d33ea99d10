"""Track a session's connection failures, compute the reconnect backoff, and create the errors that callers see.

An outage begins with a failure and ends when the server has answered a lock command. A successful connection or
authentication does not end it. docs/operations/outages.md has the rules.
"""

from __future__ import annotations

from .._clients.errors import (
    CLOSED,
    NO_REPLY,
    Cause,
    acl_advice,
    forbids_scripts,
    is_permanent,
    reword,
    with_cause,
    with_message,
)
from .._compat import clock
from .._compat.event_loop import backoff, jitter
from .._core import CoreSession
from .._log import log, printable
from .._state import PerPool
from .._transport.base import Route

LOG_THRESHOLD = 1.0  # seconds; a shorter outage is not logged
BASE_BACKOFF = 0.05  # seconds over which reconnects are spread; doubles with each failure

_SCRIPT_ADVICE = (
    ". Locks need Lua scripts for renewal and release: grant the ACL permission +eval, load Valkey's lua module, "
    "or set lua-replicate-commands to yes"
)
_UNRENEWABLE = (
    "not acquired, because the server would refuse to renew or release it. Enable Lua scripts and grant the ACL "
    "permissions +eval +evalsha +get +del +pexpire +pttl. The server's error"
)
_CLUSTER_ADVICE = " (this server is part of a cluster: use a RedisCluster client)"

# Pools and cluster clients whose lock connection has served a lock. Their later errors are not configuration mistakes.
_served_clients: PerPool[bool] = PerPool()


class Outage:
    """The failures between one session and its server. Times are those of `clock.monotonic()`."""

    def __init__(self, session: CoreSession, route: Route) -> None:
        self._session = session
        self._route = route
        self.error: Exception | None = None  # the latest failure of the current outage
        self.refusal: Exception | None = None  # why a connection was last found unable to renew locks
        self._is_permanent = False  # whether the latest failure to connect was a configuration error
        self._failures = 0
        self._started_at = 0.0
        self._error_reply_at = 0.0
        self._logged = False
        # When the attempt for the current connection started. None once that has served a lock command.
        self._unproven_since: float | None = None

    def attempt_failed(self, error: Exception, started_at: float) -> float:
        """Record a failed connection attempt, and return the backoff in seconds."""
        session, route = self._session, self._route
        should_log = self._record(error, started_at)
        has_worked = bool(_served_clients.get(route.client_of(session.pool())))
        self._is_permanent = is_permanent(error, has_worked)
        session._unreachable(permanent=self._is_permanent, elapsed=clock.monotonic() - started_at)
        if should_log:  # only now, because the failure may have ended every wait
            retrying = ", still trying" if not self._is_permanent and session._needs_connection() else ""
            log.warning("could not connect to the lock server%s: %s", retrying, printable(error))
        route.has_failed(session)
        # Leave time for several attempts before a lease expires.
        return backoff(BASE_BACKOFF, self._failures, min(route.max_backoff, session._connect_budget() / 4))

    def transient_error(self) -> None:
        """Record a transient error reply. Thousands of locks may receive it at once, which counts as one failure."""
        now = clock.monotonic()
        if self._failures and now < self._error_reply_at + BASE_BACKOFF:
            return
        self._error_reply_at = now
        reply = self._session._error_reply
        error = reply if isinstance(reply, Exception) else self._route.server_error(str(reply))
        if self._record(error, now):
            # Prefer the raw reply: client libraries strip the error code.
            log.warning("the server is rejecting lock commands, still trying: %s", printable(reply or error))

    def _record(self, error: Exception, started_at: float) -> bool:
        """Count a failure. Return True if the caller must log the outage, which is once, if it lasts long enough."""
        self.error = error
        if not self._failures:
            self._started_at = started_at
        self._failures += 1
        is_long = clock.monotonic() - self._started_at >= LOG_THRESHOLD
        should_log = is_long and not self._logged and self._session._needs_connection()
        self._logged |= should_log
        return should_log

    def connected(self, started_at: float) -> None:
        """Record a new connection. If it closes before serving a lock command, its attempt counts as failed."""
        self._unproven_since = started_at

    def expect_disconnect(self) -> None:
        """Do not count the end of the current connection as a failure."""
        self._unproven_since = None

    def disconnected(self) -> float:
        """Record the end of the connection, and return the backoff in seconds."""
        started_at, self._unproven_since = self._unproven_since, None
        if started_at is None:
            return jitter.uniform(0, BASE_BACKOFF)
        text = "The server closed the connection, did not answer, or sent an unexpected reply"
        return self.attempt_failed(self._route.errors.ConnectionError(text), started_at)

    def recovered(self) -> None:
        """End the outage: the server has answered a lock command."""
        self._unproven_since = None
        self._failures = 0
        was_logged, self._logged = self._logged, False
        self.error = None  # a later outage must not raise this one's error
        client = self._route.client_of(self._session.pool())
        if client is not None:
            _served_clients.set(client, True)
        if was_logged:  # last, because a log handler may use a lock
            log.warning("the lock server is back after %.1f s", clock.monotonic() - self._started_at)

    def error_of(self, subject: str, cause: Cause, reply: str | Exception | None) -> Exception:
        """Return the exception for a failed lock operation, from the client's own library.

        Args:
            subject: The beginning of the message, such as "lock 'name'".
            cause: Why the engine ended the operation.
            reply: The server's error reply, or the exception of a relay's client.

        Returns:
            A new exception with a complete message, except that a relay's exception is returned as it is. That object
            belongs to the application and may reach several waiters: do not modify it.
        """
        if cause == "unrenewable" and self._route.is_relay:
            reply = self.refusal
        if isinstance(reply, Exception):
            return reply
        return with_cause(self._new_error(subject, cause, reply), self.refined(cause))

    def refined(self, cause: Cause) -> Cause:
        """Replace "unreachable" by "misconfigured" if the failure is permanent, as with a wrong password."""
        return "misconfigured" if cause == "unreachable" and self._is_permanent else cause

    def _new_error(self, subject: str, cause: Cause, reply: str | None) -> Exception:
        errors = self._route.errors
        if cause == "no memory":
            return MemoryError()
        if cause in ("server error", "moved") and reply is not None:
            error = self._route.server_error(reply)
            advice = _CLUSTER_ADVICE if cause == "moved" else acl_advice(reply)
            return reword(error, f"{subject}: {error}{advice}")
        if cause == "unreachable" and self.error is not None:  # each waiter gets its own copy
            advice = _SCRIPT_ADVICE if forbids_scripts(self.error) else acl_advice(self.error)
            error = with_message(self.error, f"{subject}: {self.error}{advice}", errors.ConnectionError)
            error.__cause__ = self.error
            return error
        if cause == "unrenewable" and self.refusal is not None:
            return with_message(
                self.refusal, f"{subject}: {_UNRENEWABLE}: {self.refusal}", errors.ResponseError
            )
        kind, text = {
            "reply timeout": (errors.TimeoutError, NO_REPLY),
            "unreplicated": (
                errors.ResponseError,
                "too few replicas have acknowledged the lock in time for protect_locks()",
            ),
            "server error": (errors.ResponseError, "the server replied with an error"),
            "disconnected": (errors.ConnectionError, "the connection was lost before the server's reply"),
            "closed": (errors.ConnectionError, CLOSED),
            "unreachable": (
                errors.ConnectionError,
                "connecting to the server took too long. Check its address and the network",
            ),
        }.get(cause, (RuntimeError, f"internal error: {cause}. Please report this as a bug"))
        made: Exception = kind(f"{subject}: {text}")
        return made
