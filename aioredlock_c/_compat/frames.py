"""Find out from the call stack what carries an acquisition: a generator, an ExitStack, or just its caller.

The context manager protocol passes nothing from `__enter__` to `__exit__`, and the task or thread is not enough:
generators interleave on one thread, and frameworks resume them on another. Frames are only identified, never kept,
because a reference could keep alive the generator whose end would release the lock.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack
from types import FrameType
from typing import TypeAlias

from .introspection import CoroutineMethod

# Equal for the entry and the exit of one block: the id() of a generator's frame, of an ExitStack or another context
# manager, or else of the calling function's code. It is a `Carrier` if the block may end outside its caller.
Scope: TypeAlias = int
_FrameId: TypeAlias = tuple[int, int]  # includes the code, because a later frame may get the same address
Stack: TypeAlias = dict[_FrameId, int]  # the position of each running frame

_ENTER = {"__enter__", "__aenter__"}
_FILL_STACK = {"enter_context", "enter_async_context"}
_DELEGATING = {*_ENTER, *_FILL_STACK, "__exit__", "__aexit__"}
_COMPREHENSIONS = {"<genexpr>", "<listcomp>", "<dictcomp>", "<setcomp>"}
_RESUMABLE = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR | inspect.CO_COROUTINE


class ThreadStack:
    """A thread's stack at the start of its latest acquire, for the I/O thread to read."""

    frames: Stack = {}


class CallSite(int):
    """The scope of an ordinary function on a thread.

    Attributes:
        position: Where it makes the call. That differs between the two calls of a `with` statement, but a thread pool
            runs every job from one place.
    """

    position = 0


class Carrier(int):
    """The scope of an acquisition that a generator, a context manager or a call of `__enter__` by name has made.

    Attributes:
        is_stack: An ExitStack has it, which a generator further out may own.
        manual: The code names `__enter__`, so any code may call `__exit__`.
        generators: The generators that have made it, directly or through `contextlib.contextmanager`.
        may_move: One of them can be resumed or closed while the acquirer does something else.
        statement: The frame that has entered the outermost `contextmanager`, and its position then.
        thread: The acquirer's stack, if it is a thread.
    """

    is_stack = manual = may_move = False
    generators: tuple[_FrameId, ...] = ()
    statement: tuple[_FrameId, int] | None = None
    thread: ThreadStack | None = None


def scope_of(manager: object, frame: FrameType | None, *, threaded: bool) -> Scope:
    """Describe the frame that calls, or awaits, a method of a lock. src/python/lock.c has a shortcut."""
    while frame is not None and _is_own_method(frame, manager):
        frame = frame.f_back
    if frame is None:
        return 0
    code = frame.f_code
    manual = code.co_name not in _FILL_STACK and not _ENTER.isdisjoint(code.co_names)
    if code.co_name in _DELEGATING and code.co_argcount:
        delegate = _self_of(frame)
        if isinstance(delegate, (ExitStack, AsyncExitStack)):
            delegate = getattr(delegate, "_exit_callbacks", delegate)  # pop_all() moves it to a new stack
        carrier = Carrier(id(delegate))
    elif code.co_flags & (_RESUMABLE if threaded else inspect.CO_ASYNC_GENERATOR):
        carrier = Carrier(id(frame))
    elif manual:
        carrier = Carrier(id(code))
    elif threaded:
        site = CallSite(id(code))
        site.position = frame.f_lasti
        return site
    else:
        return id(code)
    carrier.manual, carrier.is_stack = manual, code.co_name in _FILL_STACK
    _find_generators(carrier, frame, inspect.CO_GENERATOR if threaded else inspect.CO_ASYNC_GENERATOR)
    return carrier


def _is_own_method(frame: FrameType, manager: object) -> bool:
    """Recognize a subclass's override, and the adapter through which an AsyncExitStack calls C."""
    code = frame.f_code
    if (code.co_name in _DELEGATING or code.co_name == "acquire") and code.co_argcount:
        return _self_of(frame) is manager
    return code is CoroutineMethod.__call__.__code__


def _self_of(frame: FrameType) -> object:
    return frame.f_locals.get(frame.f_code.co_varnames[0])


def _find_generators(carrier: Carrier, start: FrameType, generator_flag: int) -> None:
    """Follow the chain of context managers and generators outwards, up to the first ordinary function."""
    is_entering = True  # as opposed to iterating over the previous frame
    for frame in _callers(start):
        code = frame.f_code
        if code.co_name in _COMPREHENSIONS:
            continue
        if code.co_name in _ENTER or code.co_name in _FILL_STACK:
            is_entering = True
            carrier.may_move &= code.co_name in _ENTER  # an ExitStack stays with whoever fills it
        elif code.co_flags & generator_flag:
            if is_entering:
                carrier.generators += (_identify(frame),)
                carrier.may_move = True
            is_entering = False
        else:
            if is_entering:
                carrier.statement = _identify(frame), frame.f_lasti
                carrier.may_move &= _ENTER.isdisjoint(code.co_names)  # so does a manual entry
                if generator_flag == inspect.CO_GENERATOR and code.co_flags & _RESUMABLE:
                    carrier.may_move = False  # a blocked thread resumes none of its coroutines
            return


def _callers(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _identify(frame: FrameType) -> _FrameId:
    return id(frame), id(frame.f_code)


def current_stack() -> Stack:
    """Return the frames that are running on this thread."""
    return {_identify(frame): frame.f_lasti for frame in _callers(sys._getframe().f_back)}


def generators_of(scope: Scope) -> tuple[_FrameId, ...]:
    """Return the generators that have made an acquisition, as keys of a `Stack`."""
    return scope.generators if isinstance(scope, Carrier) else ()


def may_outlive_finalizers(scope: Scope) -> bool:
    """Tell whether a generator that the garbage collector closes may still need an acquisition."""
    return isinstance(scope, Carrier) and (bool(scope.generators) or scope.is_stack)


def ends_from_elsewhere(entry: Scope, exit_: Scope) -> bool:
    """Tell whether an exit is that of a block, even though another caller has entered it."""
    if isinstance(entry, CallSite) and isinstance(exit_, CallSite):
        return entry == exit_ and entry.position == exit_.position
    return isinstance(entry, Carrier) and entry == exit_


def is_suspended(scope: Scope) -> bool:
    """Tell whether an acquisition is in a suspended generator, rather than around its acquirer's latest acquire."""
    if not isinstance(scope, Carrier) or not scope.may_move:
        return False
    stack = current_stack() if scope.thread is None else scope.thread.frames
    if scope.statement is not None:
        frame, position = scope.statement
        # A `with` statement has moved on into its block. A thread pool is still at the call that runs each job.
        if stack.get(frame, position) != position:
            return False
    return not any(generator in stack for generator in scope.generators)
