"""Run an acquire or a release of the extension module without a task."""

from __future__ import annotations

import asyncio
from typing import Protocol, TypeVar

from .._compat import clock
from .._core import Operation

T = TypeVar("T")
T_contra = TypeVar("T_contra", contravariant=True)


class Receiver(Protocol[T_contra]):
    """The writing side of a future."""

    def set_result(self, result: T_contra, /) -> None: ...
    def set_exception(self, error: BaseException, /) -> None: ...


def drive(operation: Operation[T], receiver: Receiver[T]) -> None:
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
    """Operations that run concurrently, so that their commands share a round trip.

    Attributes:
        errors: What they have raised so far.
    """

    def __init__(self) -> None:
        self.errors: list[BaseException] = []
        self._running = 0
        self._finished = asyncio.Event()

    def start(self, operation: Operation[object]) -> None:
        """Start an operation now."""
        self._running += 1
        self._finished.clear()
        drive(operation, self)

    async def wait(self, timeout: float | None = None) -> None:
        """Wait until all have ended, for at most `timeout` seconds. They continue if this is cancelled."""
        if self._running:
            await (self._finished.wait() if timeout is None else clock.wait(self._finished, timeout))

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
