"""Prove that the lock connection and a customized client's own connections reach the same data.

The lock connection is opened from the pool's arguments, so it bypasses whatever else a pool or a Sentinel object does.
On another server or database, a lock would not exclude redis-py's, nor that of a process with a plain client.

The client's side writes an expiring key, and ours deletes it. The other direction would accept a client that is
connected to a replica. No lock is granted while the outcome is unknown.
"""

from __future__ import annotations

import contextvars
import secrets
import sys
import weakref

from .._clients.errors import is_outage, names_of, with_message
from .._clients.redact import hidden
from .._clients.redis_py import library_of, settings_of, text_of
from .._compat import clock
from .._compat.event_loop import new_task, require_loop
from .._keys import scratch_key
from .._log import log
from .._state import PerPool
from .._transport.base import Route
from .._transport.resp import ErrorReply, Link, pipeline

PROOF_KEY_TTL = 10.0  # seconds for the key that verifies a customized pool; it is normally deleted at once
WAIT_WARNING_DELAY = 1.0  # seconds for the client's command until the wait is logged

_CANNOT_VERIFY = "cannot verify that the client's customized connections reach the same data as locks"
_REMEDY = (
    "Give locks a client with a plain ConnectionPool whose arguments name the server and the database. "
    "To translate the addresses of Sentinel, override Sentinel.discover_master"
)

_proven_pools: PerPool[bool] = PerPool()  # pools and cluster nodes that have passed the proof


class Proof:
    """The proof for a session's pool or cluster node. It is made once, and only if the client is customized."""

    def __init__(self, route: Route, pool: object) -> None:
        self._route, self._pool = route, weakref.ref(pool)
        is_needed = not _proven_pools.get(pool) and route.is_customized()
        # Overrides may read context variables, so they run in the first caller's context. None if no proof is needed.
        self._context = contextvars.copy_context() if is_needed else None
        self._has_warned = False

    async def require(self, link: Link, name: str) -> None:
        """Raise unless a new connection may be used for locks. The test key begins with `name`, to match ACL patterns.

        Raises:
            TypeError: The client reaches other data, or its overrides have raised an exception of their own.
            Exception: The client library's error, if the outcome is unknown.
        """
        route, context = self._route, self._context
        if context is None:
            return
        key = scratch_key(route.sample_key(name), secrets.randbits(64), route.is_cluster)
        written = await self._set_as_client(context, link, key, "PX", str(round(PROOF_KEY_TTL * 1000)))
        (deleted,) = await pipeline(link, [("DEL", key)], route.reply_timeout)
        if isinstance(deleted, Exception):
            raise route.no_reply_error("DEL", type(deleted))
        if isinstance(deleted, ErrorReply):
            # The slot has moved or is migrating. If both sides got the same redirect, they reach the same cluster.
            if deleted.startswith(("MOVED ", "ASK ")) and str(written).endswith(deleted.partition(" ")[2]):
                return
            is_refused = isinstance(written, Exception) and "NoPermissionError" in names_of(written)
            if is_refused and deleted.startswith("NOPERM"):
                # This user may access only the lock's own key. That is enough for locks, so they are not refused.
                log.warning("%s: this user may access no key that begins with %r", _CANNOT_VERIFY, f"{name}:")
                return self._finish()
            raise route.server_error(deleted)
        if isinstance(written, Exception):
            raise written
        if deleted == 1:
            return self._finish()
        # Our side did not find the key. If the client's side still does, the two reach different data. Otherwise the
        # key has expired or was lost in a failover. The TTL of 1 ms removes the key.
        found = await self._set_as_client(context, link, key, "PX", "1", "XX")
        if isinstance(found, Exception):
            raise found
        if found is None:
            raise route.errors.ConnectionError(f"{_CANNOT_VERIFY}: the test key has disappeared")
        raise TypeError(
            "the client's own connections reach other data than the lock connection, which bypasses overrides in the "
            f"pool, the Sentinel object and the sending of commands. {_REMEDY}"
        )

    def _finish(self) -> None:
        self._context = None
        if (pool := self._pool()) is not None:
            _proven_pools.set(pool, True)

    async def _set_as_client(
        self, context: contextvars.Context, link: Link, key: str, *options: str
    ) -> object:
        """Send SET over a connection of the client's pool. Return the reply, or an exception without credentials."""
        # Text stays text, for a connection class that prepends a prefix.
        command = "SET", key if key.isascii() else key.encode(errors="surrogateescape"), "proof", *options
        handled = sys.exc_info()[1]
        warning = clock.Timer(require_loop(), WAIT_WARNING_DELAY, self._warn_of_wait)
        try:
            return await context.run(new_task, require_loop(), self._route.send_as_client(link, command))
        except Exception as error:
            failure = hidden(error, [text_of(settings_of(self._pool()).get("password") or "")], handled)
        finally:
            warning.cancel()
        text = self._route.redact(str(failure))
        if not library_of(type(failure)) and not is_outage(failure):
            return TypeError(f"{_CANNOT_VERIFY} ({type(failure).__name__}: {text}). {_REMEDY}")
        return with_message(failure, f"{_CANNOT_VERIFY}: {text}", self._route.errors.ConnectionError)

    def _warn_of_wait(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning(
                "locks are waiting for a connection of the client's customized pool, or for its reply: they must "
                "verify once that it reaches the same data as the lock connection. If the pool is exhausted, free a "
                "connection, or give locks a client with a plain ConnectionPool"
            )
