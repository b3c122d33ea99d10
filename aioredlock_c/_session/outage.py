"""Outages: whose waiting ends, what they and the log are told, and how long the next pause is.

docs/failures.rst has the rules. An outage begins with a failure, and ends when the server has answered a lock. A
connection proves nothing, nor does a login.
"""

from __future__ import annotations

import time
import weakref
from typing import Any

from .._compat.asyncio import jitter
from .._core import Lock, Session
from .._log import log, printable
from .._transport.base import Route
from .._transport.errors import forbids_scripts, is_final, retold
from ..exceptions import LockNotAcquiredError, lock_error

UNTOLD = 1.0  # seconds: a shorter outage is not logged
SPREAD = 0.05  # seconds within which clients that were cut at once dial again; after failures pauses grow from there

ADVICE = (
    ". The server could grant this lock, but not renew or release it: give the user the right to EVAL, load Valkey's "
    "module lua, or set lua-replicate-commands to yes"
)

_served: weakref.WeakSet[Any] = weakref.WeakSet()  # clients: a server has answered their locks once


class Outage:
    """The weather between one session and its server. error: what was wrong last."""

    def __init__(self, session: Session, route: Route) -> None:
        self._session, self._route = session, route
        self.error: Exception | None = None
        self._failures = 0  # in this outage
        self._since = 0.0  # the first of them; all times are those of time.monotonic()
        self._refused_at = 0.0
        self._told = False  # does the log have it?
        self._unproven: float | None = None  # the connection has served nobody yet; its dial began then

    def failed(self, error: Exception, began: float) -> float:
        """A dial that began then has failed, or its connection served nobody. Returns the pause until the next one."""
        session, route = self._session, self._route
        self._note(error, "could not connect to the lock server", began)
        final = is_final(error, route.client_of(session.pool()) in _served)
        session._unreachable(final, time.monotonic() - began)
        route.has_failed(session)
        pause: float = min(
            SPREAD * 2 ** min(self._failures, 9), route.longest_pause, session._dial_limit() / 4
        )
        return pause * jitter.uniform(0.5, 1.0)

    def refused(self) -> None:
        """The server has answered a lock with an error that passes. Thousands of locks may hear it at once."""
        now = time.monotonic()
        if self._failures and now < self._refused_at + SPREAD:
            return
        self._refused_at = now
        refusal = self._session._refusal
        error = refusal if isinstance(refusal, Exception) else self._route.server_error(str(refusal))
        self._note(error, "the server refuses locks", now, refusal)

    def _note(self, error: Exception, what: str, began: float, words: object = None) -> None:
        """words: the server's own, if it said any: libraries cut off the first one."""
        self.error = error
        self._since = self._since if self._failures else began
        self._failures += 1
        if not self._told and time.monotonic() - self._since >= UNTOLD and self._session._wants():
            self._told = True
            log.warning("%s, still trying: %s", what, printable(words or error))

    def connected(self, began: float | None) -> None:
        """A connection stands whose dial began then. None: its end is not to count as a failure."""
        self._unproven = began

    def cut(self) -> float:
        """The connection has ended. Returns the seconds until the next dial."""
        began, self._unproven = self._unproven, None
        if began is None:
            return jitter.uniform(0, SPREAD)
        text = "The server closes the connection, does not answer, or sends unexpected replies"
        return self.failed(self._route.errors.ConnectionError(text), began)

    def ends(self) -> None:
        """The server has answered a lock."""
        if self._told:
            log.warning("the lock server is back after %.1f s", time.monotonic() - self._since)
        self._unproven, self._failures, self._told = None, 0, False
        self.error = None  # a later outage must not raise this one's error
        client = self._route.client_of(self._session.pool())
        if client is not None:
            _served.add(client)

    def error_of(self, lock: Lock, cause: str, refusal: str | Exception | None) -> Exception:
        """What a call on a lock raises that has ended so, of the client's own library.

        refusal: of the server, or of a relay's client.
        """
        errors = self._route.errors
        if isinstance(refusal, Exception):
            return refusal
        if cause == "gave up":
            return lock_error(LockNotAcquiredError, lock, "was not acquired: somebody else has it")
        if cause == "no memory":
            return MemoryError()
        if cause in ("server error", "moved") and refusal is not None:
            error = self._route.server_error(refusal)
            advice = " (this server is part of a cluster: use a RedisCluster client)"
            error.args = (f"lock {lock.key!r}: {error}{advice * (cause == 'moved')}", *error.args[1:])
            return error
        if cause == "unreachable" and self.error is not None:  # the same one may be for many waiters
            advice = ADVICE if forbids_scripts(self.error) else ""
            error = retold(self.error, f"lock {lock.key!r}: {self.error}{advice}", errors.ConnectionError)
            error.__cause__ = self.error
            return error
        kind, text = {
            "no answer": (errors.TimeoutError, "the server did not answer in time"),
            "server error": (errors.ResponseError, "the server replied with an error"),
            "closed": (errors.ConnectionError, "the connection was closed"),
            "unreachable": (errors.ConnectionError, "connecting to the server took too long"),
        }.get(cause, (RuntimeError, f"internal error: {cause}"))
        made: Exception = kind(f"lock {lock.key!r}: {text}")
        return made
