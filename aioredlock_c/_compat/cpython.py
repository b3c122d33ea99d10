"""Workarounds for the way CPython starts threads, runs signal handlers and exits."""

from __future__ import annotations

import atexit
import contextlib
import contextvars
import functools
import signal
import sys
import threading
import traceback
from collections.abc import Callable

from .._core import _leak, _set_signal_test
from .greenlets import native_lock

_threads_forbidden = False


def leak(*objects: object) -> None:
    """Keep objects from ever being finalized, even at interpreter shutdown.

    A forked child shares its parent's epoll instance: finalizing an inherited loop or transport would unregister the
    parent's sockets. At exit, the finalizers of a running loop and its transports would emit ResourceWarnings.
    """
    _leak(objects)


def forbid_threads() -> None:
    """Make `start_thread` fail from now on, as it does at exit in CPython 3.12."""
    global _threads_forbidden
    _threads_forbidden = True


def start_thread(thread: threading.Thread) -> None:
    """Start a thread that does not inherit the caller's context variables.

    `Thread.start()` waits on a condition. If a signal handler raises during that wait, `threading` may replace the
    exception with "RuntimeError: release unlocked lock" or a KeyError. This function raises the handler's exception
    instead.

    Raises:
        RuntimeError: The process cannot start another thread.
    """
    if _threads_forbidden:
        raise RuntimeError(
            f"Cannot start the thread {thread.name!r} during interpreter shutdown. "
            "Use an atexit handler instead of a finalizer."
        )
    already_handling = sys.exc_info()[1]
    try:
        contextvars.Context().run(thread.start)
    except (RuntimeError, KeyError) as error:
        if error.__context__ is not None and error.__context__ is not already_handling:
            raise error.__context__ from None
        raise


def limit_start_wait(thread: threading.Thread, seconds: float) -> None:
    """Make `start()` wait at most `seconds` for one of our new threads, which may then not count as alive yet."""
    thread._started = _Started(seconds)  # type: ignore[attr-defined]


class _Started(threading.Event):
    """Replaces the private event for which `Thread.start()` waits.

    The new thread can also get stuck while it has the event's mutex, which even a wait with a timeout needs. The wait
    therefore uses a lock of its own.
    """

    def __init__(self, seconds: float) -> None:
        super().__init__()
        self._seconds = seconds
        self._starting = native_lock()
        self._starting.acquire()

    def set(self) -> None:
        super().set()
        self._starting.release()

    def wait(self, timeout: float | None = None) -> bool:
        return self.is_set() or self._starting.acquire(timeout=self._seconds)


def raised_by_signal_handler(error: BaseException) -> bool:
    """Return whether the traceback includes an installed signal handler. Nothing else marks such an exception."""
    handlers = set()
    # SIG_DFL and SIG_IGN are members of an Enum, whose class has the `__call__` of every Enum.
    for handler in filter(callable, map(signal.getsignal, signal.valid_signals())):
        while isinstance(handler, functools.partial):
            handler = handler.func
        handlers |= {getattr(function, "__code__", None) for function in (handler, type(handler).__call__)}
    return any(frame.f_code in handlers for frame, _ in traceback.walk_tb(error.__traceback__))


_set_signal_test(raised_by_signal_handler)


def call_before_joining_threads(callback: Callable[[], object]) -> None:
    """Call `callback` when the main thread ends, before `atexit` handlers. Children of multiprocessing skip those."""
    with contextlib.suppress(RuntimeError):  # the main thread has ended already
        threading._register_atexit(callback)  # type: ignore[attr-defined]


def call_after_exit_handlers(callback: Callable[[], object]) -> None:
    """Call `callback` at exit, after all `atexit` handlers and while daemon threads still run.

    `atexit` has no priorities, and handlers registered before ours run after it. But it drops its references to the
    handlers only when all have run, so a handler's finalizer comes last.
    """
    atexit.register(_LastExitHandler(callback))


class _LastExitHandler:
    """An `atexit` handler that runs its callback not when it is called, but when it is collected afterwards."""

    def __init__(self, callback: Callable[[], object]) -> None:
        self._callback = callback
        self._exiting = False  # multiprocessing discards a child's handlers without calling them

    def __call__(self) -> None:
        self._exiting = True

    def __del__(self) -> None:
        if self._exiting:
            self._callback()
