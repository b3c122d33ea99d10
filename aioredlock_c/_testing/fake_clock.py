"""The fake clock of `testing.server()`, which all event loops of the process share.

Each step ends at the earliest deadline of any loop, and the next step waits until the loops have run their timers and
received their replies. For a loop that is blocked or not running, the clock renews leases like the watchdog thread.
"""

from __future__ import annotations

import contextlib
import math
import threading
from collections.abc import Callable
from time import sleep  # applications' tests replace time.sleep

from .. import _core
from .._compat.clock import lease_time
from .._compat.event_loop import running_loop
from .._session.session import Session
from .._session.watchdog_renewal import NO_BARRIER, Lease, report_renewal
from .memory_store import MemoryStore, as_text

BLOCKED_TIMEOUT = 0.5  # seconds of real time that the clock waits for a loop to catch up
POLL_INTERVAL = 0.00005  # seconds between two checks of a loop on another thread


def call_soon(callback: Callable[[Session], None], session: Session) -> None:
    """Schedule `callback(session)` on the session's loop from any thread, unless that loop is closed."""
    loop = session.loop
    with contextlib.suppress(RuntimeError):
        (loop.call_soon if loop is running_loop() else loop.call_soon_threadsafe)(callback, session)


class FakeClock:
    """Advances the clock of leases for the sessions of one in-memory server. Its methods are thread-safe."""

    def __init__(self, pool: object, store: MemoryStore) -> None:
        self.steps = 0  # taken so far
        self._pool, self._store = pool, store
        self._mutex = threading.RLock()
        # The real time at which a session was asked to run its timers, and at which it was first seen doing I/O.
        self._tick_due_since: dict[Session, float] = {}
        self._busy_since: dict[Session, float] = {}

    def sessions(self) -> list[Session]:
        """Return the server's sessions on all loops."""
        return [each for each in _core._sessions() if isinstance(each, Session) and each.pool() is self._pool]

    def advance(self, at_least: float = 0.0, at_most: float = math.inf) -> None:
        """Move the clock to the next deadline of any lock, unless a loop still has to process the previous step.

        Args:
            at_least: The minimum step in seconds, unless another loop has an earlier deadline.
            at_most: The maximum step in seconds.
        """
        with self._mutex:
            now, sessions, own_loop = lease_time(), self.sessions(), running_loop()
            step, lagging = at_most, []
            for session in sessions:
                renews = not (self._store.is_down or session.loop.is_closed())
                if renews:
                    self._renew_overdue(session)
                lag, is_own = self._lag(session), session.loop is own_loop
                is_blocked = lag is not None and lag > BLOCKED_TIMEOUT
                if is_own or not (is_blocked or session._is_idle()):  # stop at the session's next timer
                    if lag is not None and not is_blocked:
                        lagging.append(session.loop)
                    step = min(step, max(session._due - session.loop.time(), at_least if is_own else 0))
                elif renews:  # stop when `_renew_overdue` has to act for the session
                    step = min(step, session._overdue_in())
            # Another thread may have sent a command since the check above, and the step would time it out.
            if not lagging and _core._skip_unless_used(step, since=now):
                self.steps += 1
                for session in sessions:
                    self._request_tick(session)
        if lagging and own_loop not in lagging:
            sleep(POLL_INTERVAL)  # a loop that spins would keep the GIL from the other thread

    def mark_blocked(self) -> None:
        """Stop waiting for the calling thread's loop, if there is one, until that loop runs again."""
        with self._mutex:
            for session in self.sessions():
                if session.loop is running_loop():
                    self._request_tick(session)
                    self._tick_due_since[session] = -math.inf

    def _lag(self, session: Session) -> float | None:
        """Return the seconds of real time for which a session has held up the clock, or None if it has caught up."""
        if not session.loop.is_running():
            return math.inf
        # Read this before `_is_busy`, because a tick may start I/O and end.
        since = self._tick_due_since.get(session)
        if not self._is_busy(session):
            self._busy_since.pop(session, None)
        elif session not in self._busy_since:
            self._busy_since[session] = _core._monotonic()
            call_soon(self._await_replies, session)
        since = self._busy_since.get(session, since)
        return None if since is None else _core._monotonic() - since

    def _is_busy(self, session: Session) -> bool:
        connecting = session._connecting or (session._link is None and session._needs_connection())
        return session._is_busy() or (connecting and not self._store.is_down)

    def _await_replies(self, session: Session) -> None:
        """Poll on the session's loop until its I/O has ended, and record that even if no further step is taken."""
        if self._is_busy(session):
            call_soon(self._await_replies, session)
        else:
            self._busy_since.pop(session, None)

    def _request_tick(self, session: Session) -> None:
        """Have the session run its timers on its loop. The clock waits for that before the next step."""
        if session not in self._tick_due_since:
            self._tick_due_since[session] = _core._monotonic()
            call_soon(self._tick, session)

    def _tick(self, session: Session) -> None:
        session._tick()
        del self._tick_due_since[session]

    def _renew_overdue(self, session: Session) -> None:
        """Renew the leases that the session's loop has failed to renew in time, as the watchdog thread would."""
        for lease in session._take_overdue(Lease):
            command, *arguments = map(as_text, lease.renew_command())
            reply = self._store.execute(command, arguments)
            report_renewal(session, lease, reply if isinstance(reply, int) else None, NO_BARRIER)
