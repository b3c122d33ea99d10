"""The observers that `watch_locks` registers, and the events of one acquisition."""

from __future__ import annotations

import asyncio
import contextvars
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal, NamedTuple, TypeAlias

from . import _core
from ._background.callbacks import run_later
from ._compat.cpython import raised_by_signal_handler
from ._compat.event_loop import report
from ._log import log
from .exceptions import LockLostError, Reason

Outcome: TypeAlias = Literal["acquired", "given up", "cancelled", "failed", "released", "unconfirmed", Reason]
_CALLBACK_FAILED = "a watch_locks callback raised an exception"


class LockEvent(NamedTuple):
    """The end of a wait or of a hold, as a named tuple that `watch_locks()` passes to its callback.

    Attributes:
        key: The name of the lock or semaphore. For a `MultiLock`, it lists the first three keys.
        phase: `"wait"` or `"hold"`.
        outcome: How the phase ended. A wait ends as `"acquired"`, `"given up"` (the lock was still in use),
            `"cancelled"` or `"failed"` (with an error). A hold ends as `"released"`, `"unconfirmed"` (the server did
            not confirm the release), or with the `reason` of a `LockLostError`.
        seconds: The duration of the phase.
    """

    key: str
    phase: Literal["wait", "hold"]
    outcome: Outcome
    seconds: float


@dataclass(frozen=True, eq=False)
class Observer:
    """A callback of `watch_locks`. `matches(lock, client)` returns whether it observes a lock."""

    callback: Callable[[LockEvent], object]
    matches: Callable[[object, object], bool]


_observers: dict[Observer, None] = {}  # an ordered set
# A synchronous lock that a callback takes causes no events, since they would recurse without end.
_inside_callback = contextvars.ContextVar("aioredlock_c inside an observer", default=False)


def add_observer(observer: Observer) -> None:
    """Report the acquisitions that start from now on."""
    _observers[observer] = None
    _core.set_observed(True)


def remove_observer(observer: Observer) -> None:
    """Stop reporting to the observer, even about current holds. Idempotent."""
    _observers.pop(observer, None)
    if not _observers:
        _core.set_observed(False)
    if _observers:  # another thread may have added one meanwhile
        _core.set_observed(True)


def observe(lock: object, client: object, key: str, *, threaded: bool) -> Observation | None:
    """Start timing an acquire, or return None if no observer matches. `threaded`: the lock is synchronous."""
    if not _observers or (threaded and _inside_callback.get()):
        return None
    observers = [observer for observer in _observers.copy() if observer.matches(lock, client)]
    return Observation(observers, key, threaded) if observers else None


class Observation:
    """Times one wait and the hold that follows it. Callbacks run in a copy of the acquiring context."""

    def __init__(self, observers: list[Observer], key: str, threaded: bool) -> None:
        self._observers, self._key, self._threaded = observers, key, threaded
        self._context = contextvars.copy_context()
        if threaded:
            self._context.run(_inside_callback.set, True)
        self._started_at = time.monotonic()
        self._released_at: float | None = None
        self._unreported = [True]  # pop() decides atomically between a loss and a release on another thread

    def wait_ended(self, outcome: Outcome) -> None:
        """Report the wait, and start timing the hold."""
        started_at, self._started_at = self._started_at, time.monotonic()
        self._emit(LockEvent(self._key, "wait", outcome, self._started_at - started_at))

    def wait_failed(self, error: BaseException) -> None:
        """Report a wait that ended with an exception."""
        if not isinstance(error, GeneratorExit):  # the garbage collector is closing an abandoned task
            self.wait_ended("failed" if isinstance(error, Exception) else "cancelled")

    def release_started(self) -> None:
        """Record the end of the hold. The releasing caller reports it with `hold_ended`, once the outcome is known."""
        self._released_at = time.monotonic()

    def hold_ended(self, outcome: Outcome, ended_at: float | None = None) -> None:
        """Report the hold, unless that has happened already."""
        try:
            self._unreported.pop()
        except IndexError:
            return
        ended_at = ended_at or self._released_at or time.monotonic()
        self._emit(LockEvent(self._key, "hold", outcome, ended_at - self._started_at))

    def lost(self, error: LockLostError) -> None:
        """Report a loss. For a synchronous lock this runs on the I/O thread, so observers get the callback thread."""
        if not self._threaded:
            self.hold_ended(error.reason or "unconfirmed")
        elif self._released_at is None:  # otherwise the releasing thread reports the loss
            run_later(self.hold_ended, error.reason or "unconfirmed", time.monotonic())

    def _emit(self, event: LockEvent) -> None:
        """Call the observers that are still registered. Only a signal handler's exception reaches the caller."""
        for observer in self._observers:
            try:
                if observer in _observers:
                    self._context.run(observer.callback, event)
            except Exception as error:
                if not self._threaded:
                    report(asyncio.get_running_loop(), error, _CALLBACK_FAILED)
                elif raised_by_signal_handler(error):  # for example Celery's soft time limit
                    raise
                else:
                    log.error(_CALLBACK_FAILED, exc_info=error)
