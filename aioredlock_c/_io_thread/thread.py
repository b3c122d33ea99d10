"""The I/O thread: one daemon thread per process, whose event loop serves all synchronous locks.

Callers wait for no mutex here, because a signal handler may raise at any point or use a lock itself. If a start is
interrupted, the next call completes it.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import enum
import selectors
import sys
import threading
from asyncio import sleep  # applications' tests replace asyncio.sleep
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeAlias

from .. import _process
from .._background.loop import BackgroundLoop
from .._compat import clock, greenlets, latches, thread_loop, threads
from .._compat.cpython import leak, start_thread
from .._compat.event_loop import report, start_task
from .._compat.subinterpreters import IS_SUBINTERPRETER
from .._core import CoreSession, _fork_generation, _on_wakeup, _open_wakeup, _read_shared, _sessions

if TYPE_CHECKING:
    from typing_extensions import TypeVarTuple, Unpack

    Args = TypeVarTuple("Args")

EXIT_TIMEOUT = 1.0  # seconds for the exit callbacks and pending releases together
DRAIN_POLL_INTERVAL = 0.002  # seconds between checks for pending releases at exit
SELECT_RETRY_DELAY = 0.05  # seconds before the I/O thread retries a select() that has failed

_NAME = "aioredlock_c sync"
_Thread: TypeAlias = threads.NativeThread | threading.Thread


class _State(enum.Enum):
    SERVING = enum.auto()  # a thread runs the loop, or is about to
    PAUSED = enum.auto()  # for a fork; a new thread continues with the same loop
    ABANDONED = enum.auto()  # the loop belongs to the parent process


class _TolerantSelector(thread_loop.SelectorWrapper):
    """Reports a failure of `select()` instead of raising it, so that the loop's timers can close the faulty sockets."""

    def __init__(self, selector: selectors.BaseSelector, on_error: Callable[[Exception], object]) -> None:
        super().__init__(selector)
        self._on_error = on_error

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        try:
            return self._selector.select(timeout)
        except (OSError, ValueError) as error:
            self._on_error(error)
        if timeout != 0:
            # Sleep on a latch that is never released, because applications' tests replace time.sleep.
            latches.caller_latch().acquire(timeout=SELECT_RETRY_DELAY)
        return []


class IOThread:
    """The event loop of the synchronous locks, and the thread that currently runs it.

    The thread ends before each fork, and a new one continues with the same loop. If gevent or eventlet has patched
    `threading`, the thread may be a greenlet: see `thread_loop.greenlet_selector`.
    """

    def __init__(self) -> None:
        hub_selector = thread_loop.greenlet_selector()
        # If the I/O thread is a greenlet, the identifier of its system thread; otherwise None.
        self._host = None if hub_selector is None else greenlets.native_ident()
        selector = _TolerantSelector(hub_selector or thread_loop.native_selector(), self._on_select_error)
        self._selector = selector if hub_selector is None else thread_loop.HidingSelector(selector)
        self.loop = BackgroundLoop(self._selector, native=hub_selector is None)
        if hub_selector is None:
            self.loop.call_soon(self._open_wakeup)
        self.state = _State.SERVING
        self._paused_at = 0.0  # by clock.monotonic()
        # If set, callers pass every operation to this thread, where the exit can cancel it.
        self.exiting = False
        self._get_ident = greenlets.native_ident if hub_selector is None else threading.get_ident
        self._ident: int | None = None  # of the thread or greenlet, while it runs the loop
        self._thread: _Thread | None = None
        self._running = greenlets.native_lock()  # held by the thread that runs the loop

    def is_current(self) -> bool:
        """Return whether the caller is the I/O thread."""
        return self._ident == self._get_ident()

    def admits_caller(self) -> bool:
        """Return whether the calling thread may begin an operation itself. That blocks it briefly, and any hub too."""
        return self._host is None and not self.exiting and not self.is_current() and greenlets.may_block()

    def latch(self) -> greenlets.Latch:
        """Create a latch for the caller to wait on, which the I/O thread releases."""
        if self._host is None or self._host != greenlets.native_ident():
            return latches.caller_latch()
        lock = threading.Lock()  # patched, and cheaper between two greenlets of one hub
        lock.acquire()
        return lock

    def exit_latch(self) -> greenlets.Latch:
        """Create a latch for the wait at exit. Other greenlets run during it only if the I/O thread is one."""
        return latches.native_latch() if self._host is None else self.latch()

    def start(self) -> None:
        """Make sure that a thread runs the loop, unless it is paused. If several start at once, all but one end."""
        if self.state is not _State.SERVING or self.loop.is_running():
            return
        thread: _Thread
        if self._host is None:
            thread = threads.NativeThread(lambda: self._run(thread), _NAME)
            thread.start()
        elif self._host == greenlets.native_ident():  # only its own system thread can start the greenlet
            thread = threading.Thread(target=lambda: self._run(thread), name=_NAME, daemon=True)
            start_thread(thread)

    def pause(self) -> None:
        """End the thread before a fork, and keep the loop with its connections for `resume`."""
        self._paused_at = clock.monotonic()
        self.state = _State.PAUSED
        self.loop.call_soon_threadsafe(self.loop.stop)
        if self._thread is not None and not self.is_current():
            self._thread.join(_process.JOIN_TIMEOUT)

    def resume(self) -> None:
        """Start a new thread for the loop after a `pause`."""
        self.state = _State.SERVING
        self.start()

    def end_long_pause(self) -> None:
        """Resume if a fork has kept the thread paused for too long. A waiting caller calls this periodically.

        A fork hook of the application may be waiting for a mutex that this caller holds, which would be a deadlock.
        """
        if self.state is _State.PAUSED and clock.monotonic() > self._paused_at + _process.JOIN_TIMEOUT:
            self.resume()

    def _open_wakeup(self) -> None:
        """Let calling threads wake this one without Python code: see src/python/caller.h."""
        with contextlib.suppress(OSError):  # without descriptors, every operation runs on this thread
            sender, receiver = self._wakeup_sockets = greenlets.native_socket_pair()
            self.loop.add_reader(receiver, _on_wakeup)
            if (shared := _open_wakeup(self.loop, sender.fileno(), receiver.fileno())) >= 0:
                self.loop.add_reader(shared, _read_shared)

    def _on_select_error(self, cause: Exception) -> None:
        error = RuntimeError(
            f"Cannot complete a lock operation: the I/O thread cannot wait for its {len(self._selector.get_map())} "
            f"sockets ({cause}). Each client has a lock connection, and Windows allows 512 sockets: share one client "
            "among the locks"
        )
        for callback in _failure_callbacks:
            self.loop.call_soon(callback, error)

    def _run(self, thread: _Thread) -> None:
        """Run the loop on the new `thread` until a pause, unless another thread is running it already."""
        # A successor that starts just before `_running` is released ends at once, so check the state again then.
        while self.state is _State.SERVING and self._running.acquire(blocking=False):
            self._thread, self._ident = thread, self._get_ident()
            while self.state is _State.SERVING:  # a loop.stop() may be left over from an earlier pause
                try:
                    thread_loop.run_forever(self.loop, self._selector)
                except BaseException as error:  # held locks depend on this thread, so it goes on
                    threads.pass_on_interruption(error)
            self._ident = None
            self._running.release()


# Keyed by fork generation, so that a child never finds its parent's thread.
_threads: dict[int, IOThread] = {}
_exit_callbacks: list[Callable[[], Awaitable[None]]] = []
_failure_callbacks: list[Callable[[Exception], object]] = []


def io_thread() -> IOThread:
    """Return the I/O thread, and start it if necessary.

    Raises:
        RuntimeError: The thread cannot be started, or the interpreter has already stopped its daemon threads.
    """
    if sys.is_finalizing():
        raise RuntimeError(
            "Cannot use a synchronous lock during interpreter shutdown: the I/O thread has stopped. "
            "Use an atexit handler instead of a finalizer."
        )
    thread = _threads.get(_fork_generation()) or _create_thread()
    # During a fork, other threads wait until the pause ends. A signal handler or a fork hook on the forking thread
    # would wait forever. So would a subinterpreter, which is paused only by `_process._end_threads_early`.
    if thread.state is _State.PAUSED and (IS_SUBINTERPRETER or _process.is_forking_thread()):
        thread.resume()
    elif not thread.loop.is_running():
        thread.start()
    return thread


def serving_thread() -> IOThread | None:
    """Return the I/O thread without starting it, or None if the process has none or is finalizing."""
    return None if sys.is_finalizing() else _threads.get(_fork_generation())


def on_io_thread() -> bool:
    """Return whether the caller is the I/O thread (under gevent and eventlet, its greenlet)."""
    thread = _threads.get(_fork_generation())
    return thread is not None and thread.is_current()


def submit(callback: Callable[[Unpack[Args]], object], *args: Unpack[Args]) -> None:
    """Run `callback(*args)` on the I/O thread, in a copy of the caller's context. Calls run in order.

    Raises:
        RuntimeError: See `io_thread`.
    """
    io_thread().loop.call_soon_threadsafe(callback, *args)


def on_exit(callback: Callable[[], Awaitable[None]]) -> None:
    """Await `callback()` on the I/O thread after all `atexit` handlers, if this process has used the thread."""
    _exit_callbacks.append(callback)


def on_failure(callback: Callable[[Exception], object]) -> None:
    """Call `callback(error)` on the I/O thread each time that it has failed to wait for its sockets."""
    _failure_callbacks.append(callback)


def _create_thread() -> IOThread:
    _process.notice_fork()
    created = contextvars.Context().run(IOThread)  # the loop must not keep the caller's context alive
    thread = _threads.setdefault(_fork_generation(), created)
    if thread is not created:  # another thread or a signal handler was faster
        created.loop.close()
    return thread


async def _drain(done: greenlets.Latch) -> None:
    """Run the exit callbacks and wait until the server has confirmed pending releases."""
    loop = asyncio.get_running_loop()
    for callback in _exit_callbacks:
        try:
            await callback()
        except Exception as error:
            report(loop, error, "could not release locks at exit")
    await sleep(0)  # sessions write their commands in the next iteration
    while any(session.loop is loop and _has_pending_commands(session) for session in _sessions()):
        await sleep(DRAIN_POLL_INTERVAL)
    done.release()


def _has_pending_commands(session: CoreSession) -> bool:
    # A release can be pending with no command in flight: between retries, or in the gap that it leaves for pollers.
    return (
        session._is_busy()
        or session._has_pending_release()
        or (session._connecting and session._needs_connection())
    )


class _IOService:
    """The I/O thread's `_process.Service`."""

    def pause(self) -> None:
        if thread := _threads.get(_fork_generation()):
            thread.pause()

    def resume(self) -> None:
        if thread := _threads.get(_fork_generation()):
            thread.resume()

    def abandon(self) -> None:
        for generation in _threads.keys() - {_fork_generation()}:
            thread = _threads.pop(generation)
            leak(thread)
            thread.state = _State.ABANDONED
            thread.loop.stop()  # a greenlet survives a fork

    def stop(self) -> None:
        """Wait for the releases at exit. The thread keeps running, because daemon threads may still hold locks."""
        if thread := _threads.get(_fork_generation()):
            in_use: list[object] = [thread, _sessions()]  # not to be finalized while the thread runs
            if not IS_SUBINTERPRETER:  # a subinterpreter's process goes on, and must get its sockets back
                leak(in_use)
            thread.exiting = True
            done = thread.exit_latch()
            with contextlib.suppress(RuntimeError):  # CPython 3.12 starts no threads at exit
                submit(lambda: in_use.append(start_task(thread.loop, _drain(done))))
                done.acquire(timeout=EXIT_TIMEOUT)
            if IS_SUBINTERPRETER:  # see `threads.join_threads`
                thread.pause()


_process.register(_IOService())
