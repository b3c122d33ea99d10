"""The callback thread: it runs log handlers and observers on behalf of threads that must not block.

The thread exists only while there is work. Under gevent and eventlet it is a greenlet, so callbacks can use the
application's sockets.
"""

from __future__ import annotations

import atexit
import contextlib
import contextvars
import functools
import logging
import threading
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from .. import _process
from .._compat import clock, greenlets, threads
from .._compat.cpython import call_before_joining_threads

if TYPE_CHECKING:
    from typing_extensions import TypeVarTuple, Unpack

    Args = TypeVarTuple("Args")

MAX_PENDING = 100_000  # callbacks; one outage can produce a record for every held lock
IDLE_TIMEOUT = 0.01  # seconds that the thread waits for more work, so that a burst needs only one thread
FLUSH_TIMEOUT = 3.0  # seconds for pending callbacks at exit: before logging ends, and after all handlers

_logger = logging.getLogger("aioredlock_c")


class _CallbackService:
    """The queue and its thread, as a `_process.Service`. `add` waits for no mutex, because finalizers call it."""

    def __init__(self) -> None:
        self._pending: deque[Callable[[], object]] = deque()
        self._dropped = 0
        self._working = greenlets.native_lock()  # held by the thread that empties the queue
        self._thread: threading.Thread | None = None

    def add(self, callback: Callable[[], object]) -> None:
        if len(self._pending) < MAX_PENDING:
            self._pending.append(callback)
        else:
            self._dropped += 1
        self.resume()

    def pause(self) -> None:
        thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join(_process.JOIN_TIMEOUT)

    def resume(self) -> None:
        with contextlib.suppress(RuntimeError):  # no thread is available: the next call tries again
            self._start()

    def abandon(self) -> None:
        self._pending.clear()  # the parent runs them
        self._dropped = 0
        self._working = greenlets.native_lock()
        self._thread = None

    def stop(self) -> None:
        _process.notice_fork()
        try:
            self._start()
        except RuntimeError:  # CPython 3.12 starts no threads at exit
            self._work()
        deadline = clock.monotonic() + FLUSH_TIMEOUT
        while (self._pending or self._working.locked()) and clock.monotonic() < deadline:
            _sleep(IDLE_TIMEOUT)
        if clock.monotonic() >= deadline:
            self._pending.clear()

    def _has_work(self) -> bool:
        return bool(self._pending) and not _process.is_forking()

    def _start(self) -> None:
        if self._has_work() and not self._working.locked():
            threads.spawn(self._work, "aioredlock_c callbacks")

    def _work(self) -> None:
        """Run callbacks until the queue stays empty or a fork begins, unless another thread is doing that."""
        working = self._working
        # A callback that is added just before `working` is released starts no thread, so check again afterwards.
        while self._has_work() and working.acquire(blocking=False):
            try:
                if not greenlets.are_greenlets():  # `pause` has to join only a system thread
                    self._thread = threading.current_thread()
                while self._has_work():
                    self._run_next()
                    # If this greenlet has survived a fork, the child has a new queue.
                    if working is not self._working:
                        return
                    if not self._pending:
                        _sleep(IDLE_TIMEOUT)
            finally:
                working.release()

    def _run_next(self) -> None:
        try:
            self._pending.popleft()()
            if self._dropped and not self._pending:
                dropped, self._dropped = self._dropped, 0
                _logger.warning(
                    "dropped %d log records and events: a log handler or watch_locks callback is too slow",
                    dropped,
                )
        except BaseException as error:
            if threads.pass_on_interruption(error):
                return
            with contextlib.suppress(BaseException):  # a broken log handler fails again
                _logger.exception("a log handler or callback raised an exception")


def _sleep(seconds: float) -> None:
    threading.Event().wait(seconds)  # applications' tests replace time.sleep


_service = _CallbackService()
_process.register(_service)
# Also flush earlier, before the exit handler of `logging` closes the log handlers.
atexit.register(_service.stop)
call_before_joining_threads(_service.stop)


def run_later(callback: Callable[[Unpack[Args]], object], *args: Unpack[Args]) -> None:
    """Run `callback(*args)` on the callback thread, in a copy of the current context.

    Callbacks run one at a time, in order. They may block and use synchronous locks; their exceptions are logged.
    While MAX_PENDING callbacks are waiting, new ones are dropped and a warning reports how many.
    """
    _process.notice_fork()
    _service.add(functools.partial(contextvars.copy_context().run, callback, *args))
