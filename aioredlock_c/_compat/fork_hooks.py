"""Fork hooks that complete, and lose no exception, if a signal handler interrupts them."""

from __future__ import annotations

import functools
import os
import sys
import threading
import traceback
from collections.abc import Callable
from types import FrameType

from .._core import _call_pending, _call_until_done

_interruptions: list[BaseException] = []  # raised by signal handlers in the parent's fork hooks
_fork_call: list[tuple[FrameType, int]] = []  # the frame that forks on the main thread, and its instruction


def register_at_fork(**hooks: Callable[[], object]) -> None:
    """Like `os.register_at_fork`, but a hook that a signal handler interrupts is called again.

    CPython would discard the handler's exception. Here the parent raises it when `os.fork()` has returned. A child
    still discards it: the child has not reached its own `try` yet, so the exception would unwind the parent's code.
    """
    if sys.platform != "win32":
        for when, hook in hooks.items():
            kept = [] if when == "after_in_child" else _interruptions
            os.register_at_fork(**{when: functools.partial(_call_until_done, hook, kept)})


def call_after_fork_returns(callback: Callable[[], object]) -> None:
    """Call `callback` on the parent's main thread after each `os.fork()`, once or several times.

    CPython counts threads after the fork hooks and warns if there are several, so a hook must not start one.
    """

    def note_caller() -> None:
        if threading.current_thread() is threading.main_thread():
            frame = sys._getframe().f_back
            _fork_call[:] = [] if frame is None else [(frame, frame.f_lasti)]

    def forget_parent() -> None:
        _interruptions.clear()
        _fork_call.clear()

    def finish() -> bool:
        """Run `callback`, and raise any exception that the fork hooks have kept. Return True to be called again."""
        try:
            callback()
        except Exception:
            # A signal handler may have uninstalled itself before it raised. The extension then does not recognize its
            # exception and does not call this function again, so repeat the callback here.
            callback()
            raise
        if _interruptions and _is_inside_fork():  # the application's hook would swallow the exception
            return True
        _fork_call.clear()
        if _interruptions:
            raise _interruptions.pop()
        return False

    register_at_fork(before=note_caller, after_in_child=forget_parent)
    if sys.platform != "win32":
        # The hook is not a Python function, because CPython 3.13 would make the pending call inside it.
        os.register_at_fork(after_in_parent=functools.partial(_call_pending, finish))


def _is_inside_fork() -> bool:
    """Return whether the main thread is running another fork hook, called by the `os.fork()` in `_fork_call`."""
    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe()) if frame.f_globals is not globals()]
    return any(frame in frames[1:] and frame.f_lasti == instruction for frame, instruction in _fork_call)
