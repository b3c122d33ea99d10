"""What all locking algorithms have in common: a hold, and its owner."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from typing import NewType, Protocol, TypeAlias

from ..exceptions import LockLostError

ThreadId = NewType("ThreadId", int)  # from threading.get_ident(), or the id() of a greenlet
# None: no particular task or thread is expected to release the hold.
Owner: TypeAlias = asyncio.Task[object] | ThreadId | None
LossCallback: TypeAlias = Callable[[LockLostError], None]
# Identifies a task or a thread, even after it has ended: see `owners.Caller`.
CallerRef: TypeAlias = weakref.ref[object]


def has_ended(caller: CallerRef | None) -> bool:
    """Tell whether a task or a thread is known to have ended."""
    target = None if caller is None else caller()
    if target is None:
        return caller is not None
    return (
        target.done() if isinstance(target, asyncio.Future) else getattr(target, "dead", False)
    )  # a greenlet


class Hold(Protocol):
    """One successful acquisition."""

    def remaining(self) -> float:
        """Return the seconds for which it is certainly held, or 0.0. No I/O; any thread."""

    def add_loss_callback(self, callback: LossCallback) -> None:
        """Call `callback` once if the hold is lost, or now if it already was. The callback must not block."""

    def release(self) -> Awaitable[None]:
        """End the hold and wait for the server. Raises LockLostError if it was lost."""

    def abandon(self) -> None:
        """Roll the acquisition back without waiting. Idempotent."""
