"""Run an acquire or a release of the extension module without a task."""

from __future__ import annotations

from typing import Protocol, TypeVar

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
