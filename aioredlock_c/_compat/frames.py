"""Match a call of `__exit__` to the call of `__enter__` that it belongs to.

The context manager protocol passes nothing from one to the other, and the thread or task is not enough: generators
interleave on one thread, and frameworks resume them on another. The calling frame tells them apart.
"""

from __future__ import annotations

import dis
import sys
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass
from types import FrameType

# Methods that enter or exit on behalf of their object: ExitStack's, and those of a wrapping context manager.
_DELEGATING = {"enter_context", "enter_async_context", "__enter__", "__aenter__", "__exit__", "__aexit__"}

# The instructions that begin a `with` statement, and those between them and the call. If a later CPython changes
# them, the statement counts as a manual call: exits are then matched by owner.
_WITH = {"SETUP_WITH", "BEFORE_WITH", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL"}
_CALL = {
    "CACHE",
    "CALL",
    "EXTENDED_ARG",
    "GET_AWAITABLE",
    "LOAD_COMMON_CONSTANT",
    "LOAD_CONST",
    "PUSH_NULL",
    "SEND",
    "YIELD_FROM",
}
_INSTRUCTION_BYTES = 2


@dataclass(frozen=True, eq=False)
class Scope:
    """The caller of `__enter__` or `__exit__`. Both attributes are None for a manual call.

    Attributes:
        frame_id: Identifies the frame of a `with` statement, which lives until the statement ends.
        delegate: Identifies the ExitStack or the wrapping context manager.
    """

    frame_id: int | None = None
    delegate: object = None

    def identity(self) -> tuple[int | None, int] | None:
        """Return a value that is equal for the same caller, or None if the caller is unknown."""
        return None if self.frame_id is None and self.delegate is None else (self.frame_id, id(self.delegate))


def caller_scope(manager: object, *, entering: bool) -> Scope:
    """Describe the code that called, or awaits, the method of `manager` that calls this function."""
    frame = sys._getframe(1).f_back
    while frame is not None and frame.f_code.co_name in _DELEGATING and frame.f_code.co_argcount:
        delegate = frame.f_locals.get(frame.f_code.co_varnames[0])
        if isinstance(delegate, (ExitStack, AsyncExitStack)):
            # pop_all() moves this deque to a new stack.
            return Scope(delegate=getattr(delegate, "_exit_callbacks", delegate))
        if delegate is not manager:  # otherwise it is a subclass's override
            return Scope(delegate=delegate)
        frame = frame.f_back
    if frame is None:
        return Scope()
    return Scope(id(frame)) if not entering or _begins_with_statement(frame) else Scope()


def _begins_with_statement(frame: FrameType) -> bool:
    instructions, offset = frame.f_code.co_code, frame.f_lasti
    while offset > 0 and dis.opname[instructions[offset]] in _CALL:
        offset -= _INSTRUCTION_BYTES
    return dis.opname[instructions[offset]] in _WITH
