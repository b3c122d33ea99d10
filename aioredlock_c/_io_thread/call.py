"""One blocking call: the I/O thread runs an awaitable while the calling thread waits."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from .._compat import greenlets, threads
from .._core import Operation, _write_deferred
from .._holds.taskless import Taskless, drive
from ..exceptions import LockNotAcquiredError
from .thread import io_thread, on_failure, serving_thread, submit

if TYPE_CHECKING:
    from typing_extensions import TypeVarTuple, Unpack

    Args = TypeVarTuple("Args")

T = TypeVar("T")

SIGNAL_CHECK_INTERVAL = 1.0  # seconds; a signal that arrives just before the wait does not interrupt it
ROLL_BACK_TIMEOUT = 1.5  # seconds that an interrupted caller waits for an I/O thread that is stalled

# The calls in progress, with their loop: a forked child inherits those of another one. This also keeps their tasks
# alive, to which the loop refers only weakly.
_pending: dict[Call[Any], asyncio.AbstractEventLoop] = {}


class Call(Generic[T]):
    """A call that is made once. An exception from a signal handler ends only the waiting: see `roll_back`."""

    _result: T
    _succeeded = False
    _error: BaseException | None = None
    _cancel: Callable[[], object] | None = None
    _task: asyncio.Future[T] | None = None  # until its outcome has been handled
    _undo: Callable[[T], object] | None = None
    # Not an Event or a Future: their Python code can be interrupted while it holds a mutex.
    _finished: greenlets.Latch

    def run(self, function: Callable[[Unpack[Args]], Awaitable[T]], *args: Unpack[Args]) -> T:
        """Return or raise the outcome of `await function(*args)`, which runs in a copy of the caller's context.

        Raises:
            RuntimeError: The caller is the I/O thread itself, or that thread cannot wait for its sockets.
        """
        thread = io_thread()
        if thread.is_current():
            raise RuntimeError(
                "Cannot use a synchronous lock on the aioredlock_c I/O thread, for example in a finalizer that the "
                "garbage collector runs there. Use another thread."
            )
        hub = threads.hub_of_sockets()  # before the latch, because it may create the hub
        self._finished = thread.latch()
        thread.loop.call_soon_threadsafe(self._start, function, args, hub)
        while not self._finished.acquire(timeout=SIGNAL_CHECK_INTERVAL):
            thread.end_long_pause()
        if self._error is None:
            return self._result
        try:
            raise self._error
        finally:
            self._error = None  # the traceback refers to this object

    def roll_back(self, undo: Callable[[T], object]) -> None:
        """Cancel the call without waiting. If it succeeds nevertheless, or already has, pass its result to `undo`.

        This is safe wherever `run` was interrupted. `undo` runs on the I/O thread and must be idempotent.
        """
        submit(self._roll_back, undo)

    # ---- on the I/O thread ----

    def _start(
        self, function: Callable[..., Awaitable[T]], args: tuple[object, ...], hub: greenlets.GeventHub | None
    ) -> None:
        """Call the function, and arrange for its outcome to reach `set_result` or `set_exception`."""
        if hub is not None:
            threads.use_hub(hub)
        _pending[self] = asyncio.get_running_loop()
        try:
            awaitable = function(*args)
        except BaseException as error:
            return self.set_exception(error)
        if isinstance(awaitable, (Operation, Taskless)):  # a task would cost two more iterations of the loop
            self._cancel = awaitable.close
            drive(awaitable, self)
        else:
            task = self._task = asyncio.ensure_future(awaitable)
            self._cancel = task.cancel
            task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Future[T]) -> None:
        self._task = None
        error = asyncio.CancelledError() if task.cancelled() else task.exception()
        if error is None:
            self.set_result(task.result())
        else:
            self.set_exception(error)

    def set_result(self, result: T, /) -> None:
        """Wake the caller with a result."""
        self._result, self._succeeded, self._cancel = result, True, None
        if self._undo is not None:
            self._undo(result)
        _write_deferred()  # the caller may end the process
        if _pending.pop(self, None):
            self._finished.release()

    def set_exception(self, error: BaseException, /) -> None:
        """Wake the caller with an exception."""
        self._cancel = None
        _write_deferred()
        # If the call is no longer pending, `cancel_pending` has cancelled it, and provides the error.
        if _pending.pop(self, None):
            self._error = error
            self._finished.release()

    def _fail_cancelled(self, error: Exception) -> None:
        """Wake the caller of a call that `cancel_pending` has cancelled. It may have succeeded nevertheless."""
        self._error = None if self._succeeded else error
        self._finished.release()

    def _roll_back(self, undo: Callable[[T], object]) -> None:
        self._undo = undo
        if self._succeeded:
            undo(self._result)
        elif self._cancel is not None:
            self._cancel()
            _pending.pop(self, None)


def call(function: Callable[[Unpack[Args]], Awaitable[T]], *args: Unpack[Args]) -> T:
    """Make a `Call` that needs no rollback."""
    pending: Call[T] = Call()
    return pending.run(function, *args)


def await_roll_back(error: BaseException, pending: Call[T] | None = None) -> None:
    """Wait until the I/O thread has written what the caller has rolled back. The server's reply is not awaited.

    Args:
        error: What has ended the caller's acquire or release. The caller may end the process after it.
        pending: The call that was rolled back, if it may have a task, which ends some time after its cancellation.
    """
    thread = serving_thread()
    # A busy lock is an everyday outcome, and has left nothing to roll back.
    if thread is None or thread.is_current() or isinstance(error, LockNotAcquiredError):
        return
    written = thread.latch()
    submit(_write_roll_back, pending, written)
    written.acquire(timeout=ROLL_BACK_TIMEOUT)


def _write_roll_back(pending: Call[T] | None, written: greenlets.Latch) -> None:
    """Write the queued commands as soon as the cancelled call's task has ended, and then wake the caller."""
    if pending is not None and pending._task is not None:
        pending._task.add_done_callback(lambda _: _write_roll_back(pending, written))
    else:
        _write_deferred()
        written.release()


def cancel_pending(error: Exception, delay: float) -> None:
    """Cancel every call in progress, and raise `error` in its caller after `delay` seconds. For the I/O thread."""
    running = asyncio.get_running_loop()
    for pending, loop in _pending.copy().items():
        if loop is running and pending._cancel is not None:
            del _pending[pending]
            pending._cancel()
            loop.call_later(delay, pending._fail_cancelled, copy.copy(error))


on_failure(lambda error: cancel_pending(error, 0))
