"""Renew a session's overdue leases from the watchdog thread, over a separate connection."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from .._background.loop import BackgroundLoop
from .._compat import clock
from .._compat.event_loop import jitter, timeout
from .._core import CoreSession
from .._log import log
from .._transport.base import Route
from .._transport.resp import ErrorReply, Link, pipeline, split
from .connector import Connector
from .destination import Lookup
from .term_key import term_command

REPLY_TIMEOUT = 1.0  # seconds for a reply; also the delay before a concurrent connection attempt
MIN_WAIT_TIMEOUT = 0.5  # seconds for replicas to acknowledge renewals
MAX_RETRY_DELAY = 0.05  # seconds of backoff, at most, after a connection failure
BLOCKED_THRESHOLD = 0.1  # seconds; a loop that takes longer to run a callback is reported as blocked

_LOOP_BLOCKED = (
    "event loop blocked for up to %.3f s: the watchdog thread renewed the locks, which it does for at most "
    "stall_limit seconds. Run blocking calls with asyncio.to_thread()"
)
_IO_THREAD_STALLED = (
    "synchronous locks were stalled for up to %.3f s: the watchdog thread renewed them. Look for an overloaded "
    "machine, code that holds the GIL, a slow finalizer, or a greenlet that does not yield"
)

KEY_GONE = -1  # the renewal script's reply if the key does not exist


@dataclass(frozen=True)
class Lease:
    """An overdue lease, created by `CoreSession._take_overdue`."""

    key: bytes
    value: bytes  # of the key on the server
    token: bytes  # identifies the lease in the engine
    ttl_ns: int
    sent_at_ns: int  # on the engine's clock
    timed: bool  # the lock is not renewed, and `script` only checks its key, as `protect_locks` requires
    script: str
    # A packed command that checks a reader's entry in the set of readers. The reply [0] means that the lease is lost.
    precondition: bytes | None

    def renew_command(self) -> list[str | bytes | int]:
        ttl_ms = (self.ttl_ns + 999_999) // 1_000_000
        return ["EVAL", self.script, 1, self.key, self.value, ttl_ms]


class BarrierReplies(NamedTuple):
    """The replies to WAIT and TERM, by which the engine decides whether a protected renewal counts."""

    acknowledged: int
    term_ms: int


NO_BARRIER = BarrierReplies(acknowledged=0, term_ms=-1)


async def renew_while_blocked(session: CoreSession) -> None:
    """Renew overdue leases until the session's loop runs again or nothing is left to renew."""
    route: Route = session.route
    try:
        loop_runs = _ping_loop(session)
    except RuntimeError:  # the loop was closed just now
        return

    async def connect() -> Link:
        lookup = Lookup(session, by_loop=False)
        link = await route.connect(lookup.answer, **route.cached_credentials)
        with contextlib.ExitStack() as unless_current:
            unless_current.callback(link.transport.abort)
            if not await lookup.address_has_moved(link):
                unless_current.pop_all()
                return link
        return await route.connect(Lookup(session, by_loop=False).answer, **route.cached_credentials)

    connector = Connector(route, connect, lambda: REPLY_TIMEOUT)
    link: Link | None = None
    backoff = 0.0
    try:
        while not loop_runs.is_set() and (delay := session._overdue_in()) < math.inf:
            if session.loop.is_closed():
                return
            if delay > 0:
                with contextlib.suppress(asyncio.TimeoutError):
                    async with timeout(delay):
                        await loop_runs.wait()
                continue
            try:
                # Connect first: a renewal counts as sent once its lease has been taken.
                link = link or await connector.connect(backoff)
                # Between calls that keep the GIL an attempt takes seconds, in which a failover may be announced.
                if connector.started_at >= route.failed_over_at:
                    await _renew_overdue(session, link)
                # With Sentinel, the primary may change before the next renewal.
                reusable = route.address is None
            except Exception as error:
                log.debug("the watchdog thread could not renew leases: %s", route.redact(repr(error)))
                reusable = False
                backoff = jitter.uniform(MAX_RETRY_DELAY / 2, MAX_RETRY_DELAY)
                route.cached_credentials = {}  # the cached credentials may have expired
            if link is not None and not reusable:
                link.transport.abort()
                link = None
    finally:
        connector.close()
        if link is not None:
            link.transport.abort()


def _ping_loop(session: CoreSession) -> asyncio.Event:
    """Return an event that is set when the session's loop runs. That loop then logs how long it was blocked."""
    watchdog_loop, loop_runs = asyncio.get_running_loop(), asyncio.Event()
    pinged_at = clock.monotonic()
    blocked_since = pinged_at - session._inactive_for()
    message = _IO_THREAD_STALLED if isinstance(session.loop, BackgroundLoop) else _LOOP_BLOCKED
    was_connecting, renewals = session._connecting, session._counts()["standby_renewals"]

    def respond() -> None:
        now = clock.monotonic()
        try:
            # Leases are overdue in every outage, when a short delay on a busy machine is not their cause.
            is_outage = was_connecting and session._counts()["standby_renewals"] == renewals
            if now - pinged_at > BLOCKED_THRESHOLD and not is_outage:
                log.warning(message, now - blocked_since)
        finally:
            with contextlib.suppress(RuntimeError):  # the watchdog thread has ended
                watchdog_loop.call_soon_threadsafe(loop_runs.set)

    session.loop.call_soon_threadsafe(respond)
    return loop_runs


async def _renew_overdue(session: CoreSession, link: Link) -> None:
    """Send one renewal for each overdue lease, and report every outcome to the engine."""
    unreported = deque(session._take_overdue(Lease))
    if not unreported:
        return
    try:
        renewals = [lease.renew_command() for lease in unreported]
        checks = {lease: [*next(split(lease.precondition))] for lease in unreported if lease.precondition}
        extra_wait = max(session._wait_timeout() - MIN_WAIT_TIMEOUT, 0)  # the engine has found replicas slow
        commands = [*checks.values(), *renewals, *_barrier_commands(session, MIN_WAIT_TIMEOUT + extra_wait)]
        replies = await pipeline(link, commands, REPLY_TIMEOUT + extra_wait)
        lost = {lease for lease, reply in zip(checks, replies, strict=False) if reply == [0]}
        del replies[: len(checks)]
        barrier = _barrier_replies(replies[len(renewals) :])
        for reply in replies[: len(renewals)]:
            outcome: object = reply
            is_redirect = isinstance(reply, ErrorReply) and reply.startswith(("MOVED ", "ASK "))
            # A protected lock follows no redirect, because its barrier would not cover the other node (rule P5).
            if is_redirect and not session.term_key:
                outcome = await _follow_redirect(session.route, str(reply), unreported[0])
            if unreported[0] in lost:
                outcome = KEY_GONE
            lease = unreported.popleft()
            report_renewal(session, lease, outcome if isinstance(outcome, int) else None, barrier)
    finally:  # the engine has marked every lease as being renewed, and needs an outcome for each
        for lease in unreported:
            report_renewal(session, lease, None, NO_BARRIER)
    if isinstance(replies[-1], Exception):
        raise replies[-1]
    if session.term_key and barrier.term_ms < 0:  # a new connection may reach the new primary
        raise ConnectionError("the server has not confirmed that it is the primary")


def _barrier_commands(session: CoreSession, wait_timeout: float) -> list[Sequence[object]]:
    """Return WAIT and TERM, which must follow the renewals of protected locks, or nothing without protection."""
    if not session.term_key:
        return []
    wait = "WAIT", session._replicas, round(wait_timeout * 1000)
    term = term_command(session.term_key, session._replicas)
    return [wait, term] if session._replicas else [term]


def _barrier_replies(replies: Sequence[object]) -> BarrierReplies:
    match replies:
        case [int(acknowledged), int(term_ms)]:
            return BarrierReplies(acknowledged, term_ms)
        case [int(term_ms)]:
            return BarrierReplies(0, term_ms)
    return NO_BARRIER


def report_renewal(session: CoreSession, lease: Lease, reply: int | None, barrier: BarrierReplies) -> None:
    """Deliver the reply to a renewal to the engine; None if the outcome is unknown."""
    session._renewed(
        key=lease.key,
        token=lease.token,
        ttl_ns=lease.ttl_ns,
        sent_at_ns=lease.sent_at_ns,
        timed=lease.timed,
        reply=reply,
        barrier=barrier,
    )


async def _follow_redirect(route: Route, redirect: str, lease: Lease) -> object:
    """Renew a lease on the cluster node that a MOVED or ASK reply names. Return the reply or the error."""
    try:
        link = await route.connect_to(redirect)
    except Exception as error:
        return error
    try:
        _, reply = await pipeline(link, [["ASKING"], lease.renew_command()], REPLY_TIMEOUT)
        return reply
    finally:
        link.transport.abort()
