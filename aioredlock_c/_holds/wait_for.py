"""Make `on_lost="cancel"` work on CPython 3.11 as it does on 3.12. Delete this file with the support for 3.11.

Before 3.12, `asyncio.wait_for` swallows a cancellation if its awaitable is done when the task wakes up. redis-py sends
each command that way if the client has a `socket_timeout`, which is the default from version 8 on.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from types import CoroutineType

from .._compat.coroutines import await_chain, referents
from ..exceptions import LockLostError


class WaitForWatcher:
    """Notices if `wait_for` swallows the cancellation of a block. Create it as the block begins."""

    def __init__(self) -> None:
        self._earlier_error = id(sys.exc_info()[1])  # the block may be a retry in an `except` clause

    def repeat_if_swallowed(
        self, task: asyncio.Task[object], cancel: Callable[[LockLostError], None], loss: LockLostError
    ) -> None:
        """Call `cancel(loss)` if the task is in `wait_for`, and that swallows the cancellation just requested.

        No code of the application has then seen it, so another request cannot interrupt its handling.
        """
        if sys.version_info >= (3, 12) or not (chain := list(await_chain(task))):
            return
        waiting = chain[-1]
        if not isinstance(waiting, CoroutineType) or (frame := waiting.cr_frame) is None:
            return
        if frame.f_globals is not vars(asyncio.tasks) or frame.f_code.co_name != "wait_for":
            return
        if "waiter" not in frame.f_locals:  # it has no timeout, and only passes the cancellation on
            return
        awaited = frame.f_locals["fut"]

        def check() -> None:
            # The task has taken one step. To raise the cancellation, wait_for needs another.
            if waiting.cr_frame is not None or not awaited.done() or awaited.cancelled():
                return
            if isinstance(awaited.exception(), asyncio.CancelledError):  # a cancelled gather() ends that way
                return
            if not self._is_cleaning_up(task, loss):
                cancel(loss)

        task.get_loop().call_soon(check)

    def _is_cleaning_up(self, task: asyncio.Task[object], loss: LockLostError) -> bool:
        """Tell whether the task is in `except`, `finally` or `__aexit__` because `ensure_held()` has raised."""
        # No attribute leads to the exception that a suspended coroutine is handling.
        handled = (referents(each)[-1] for each in await_chain(task))
        return any(
            isinstance(error, LockLostError)
            and error.lock_name == loss.lock_name
            and id(error) != self._earlier_error
            for error in handled
        )
