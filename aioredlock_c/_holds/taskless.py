"""Run an acquire or a release of the extension module without a task."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator, Iterable
from typing import Generic, Protocol, TypeVar

from .._compat.event_loop import ReleaseEvent
from .._core import Operation
from .._session.session import Session
from .._session.silence import wait_for_reply
from .key import KeyHold

T = TypeVar("T")
T_contra = TypeVar("T_contra", contravariant=True)


class Receiver(Protocol[T_contra]):
    """The writing side of a future."""

    def set_result(self, result: T_contra, /) -> None: ...
    def set_exception(self, error: BaseException, /) -> None: ...


class Taskless(Generic[T]):
    """Gives a coroutine the interface of an `Operation`. It must not need a current task, as `asyncio.timeout` does."""

    _awaited: Operation[object] | asyncio.Future[object]

    def __init__(self, coroutine: Coroutine[object, None, T]) -> None:
        self._coroutine, self.close = coroutine, coroutine.close

    def __await__(self) -> Generator[object, None, T]:
        return self._coroutine.__await__()

    def send(self, value: None, /) -> None:
        """Run the coroutine until it waits. Raises StopIteration with the result."""
        self._awaited = self._coroutine.send(value)  # type: ignore[assignment]  # it yields what it awaits

    def add_done_callback(self, callback: Callable[[object], object], /) -> None:
        """Call `callback` when the coroutine is ready for the next `send`."""
        self._awaited.add_done_callback(callback)


def drive(operation: Operation[T] | Taskless[T], receiver: Receiver[T]) -> None:
    """Start the operation now and pass its outcome to `receiver`. `operation.close()` cancels it."""
    try:
        operation.send(None)
    except StopIteration as stop:
        receiver.set_result(stop.value)
    except BaseException as error:
        receiver.set_exception(error)
    else:
        operation.add_done_callback(lambda _: drive(operation, receiver))


class Batch:
    """Operations that run concurrently, so that their commands share a round trip."""

    def __init__(self) -> None:
        self.errors: list[BaseException] = []  # the exceptions of the operations so far
        self._running = 0
        self._sessions: set[Session] = set()
        self._finished = ReleaseEvent()

    def start(self, hold: KeyHold, operation: Operation[object]) -> None:
        """Start an operation of `hold` now."""
        self._running += 1
        self._finished.clear()
        drive(operation, self)
        if hold.session is not None:
            self._sessions.add(hold.session)

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait like `wait_for_reply`, and return whether all have ended. They continue if this is cancelled."""
        if self._running:
            await wait_for_reply(self._finished, timeout, self._silent_for)
        return not self._running

    def _silent_for(self) -> float:
        return max((session._silent_for() for session in self._sessions), default=0.0)

    def set_result(self, result: object, /) -> None:
        """See `Receiver`."""
        self._running -= 1
        if not self._running:
            self._finished.set()

    def set_exception(self, error: BaseException, /) -> None:
        """See `Receiver`."""
        self.errors.append(error)
        self.set_result(None)
        if isinstance(error, (KeyboardInterrupt, SystemExit)):  # from a signal handler
            raise error


async def release_together(holds: Iterable[KeyHold]) -> None:
    """Release keys in one round trip, and raise the first error."""
    batch = Batch()
    for hold in holds:
        batch.start(hold, hold.release_key())
    await batch.wait()
    if batch.errors:
        raise batch.errors[0]
