"""Find the *scope* of an acquisition on the call stack: the generator, ExitStack or function that has made it.

`__exit__` gets nothing from `__enter__`, so a shared lock object must find out which block is ending. The task or
thread is not enough: generators interleave on one thread, and frameworks resume them on another. Only the id() of a
frame is kept, because a reference could keep alive the generator whose end would release the lock.
"""

from __future__ import annotations

import inspect
import sys
import weakref
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack
from types import FrameType
from typing import TypeAlias

from .._compat.introspection import CoroutineMethod

# Equal for the entry and the exit of one block: the id() of a generator's frame, of an ExitStack or another context
# manager, or else of the calling function's code. It is a `Carrier` if the block may end outside its caller.
Scope: TypeAlias = int
_FrameId: TypeAlias = tuple[int, int]  # includes the code, because a later frame may get the same address
Stack: TypeAlias = dict[_FrameId, int]  # for each running frame, the instruction that it is at

_ENTER = {"__enter__", "__aenter__"}
_EXIT_STACK_ENTER = {"enter_context", "enter_async_context"}
_ENTER_OR_EXIT = {*_ENTER, *_EXIT_STACK_ENTER, "__exit__", "__aexit__"}
_COMPREHENSIONS = {"<genexpr>", "<listcomp>", "<dictcomp>", "<setcomp>"}
_RESUMABLE = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR | inspect.CO_COROUTINE


class ThreadStack:
    """A thread's stack at the start of its latest acquire, for `is_suspended` on the I/O thread.

    Attributes:
        ref: The reference through which the thread updates `frames`.
    """

    def __init__(self) -> None:
        self.frames: Stack = {}
        self.ref = weakref.ref(self)


class CallSite(int):
    """The scope of an ordinary function on a thread."""

    # The instruction that calls the lock. See `ends_from_elsewhere`.
    position = 0


class Carrier(int):
    """The scope of a block that can end outside of the function, task or thread that has entered it.

    Attributes:
        manual: The entering function names `__enter__` in its code, so any code may call `__exit__`.
        generators: The generators that contain the block, directly or through `contextlib.contextmanager`.
        may_move: Other code can resume or close one of these generators while the acquirer waits for a lock.
        statement: The frame that has entered the outermost `contextmanager`, and the instruction that did so.
        thread: The acquirer's stack, if the acquirer is a thread.
    """

    manual = may_move = False
    generators: tuple[_FrameId, ...] = ()
    statement: tuple[_FrameId, int] | None = None
    thread: ThreadStack | None = None


def scope_of(manager: object, frame: FrameType | None, *, threaded: bool) -> Scope:
    """Return the scope of `frame`, which calls or awaits a method of the lock `manager`.

    This runs for every entry and exit, except that src/python/lock.c recognizes an ordinary coroutine by itself.
    """
    while frame is not None and _is_own_method(frame, manager):
        frame = frame.f_back
    if frame is None:
        return 0
    code = frame.f_code
    manual = code.co_name not in _EXIT_STACK_ENTER and not _ENTER.isdisjoint(code.co_names)
    if code.co_name in _ENTER_OR_EXIT and code.co_argcount:
        # Wrapper: `stack.enter_context(lock)`, or the `__enter__` of another object. The same object will exit.
        delegate = _self_of(frame)
        if isinstance(delegate, (ExitStack, AsyncExitStack)):
            delegate = getattr(delegate, "_exit_callbacks", delegate)  # pop_all() moves it to a new stack
        carrier = Carrier(id(delegate))
    elif code.co_flags & (_RESUMABLE if threaded else inspect.CO_ASYNC_GENERATOR):
        # Generator: `with lock: yield` can run several times on one thread, so only the frame tells the blocks
        # apart. The same holds for a synchronous lock in a coroutine.
        carrier = Carrier(id(frame))
    elif manual:
        carrier = Carrier(id(code))  # Manual entry: `lock.__enter__()`
    elif threaded:
        site = CallSite(id(code))  # Ordinary function: `with lock:`, or the worker of a thread pool
        site.position = frame.f_lasti
        return site
    else:
        return id(code)  # Ordinary coroutine: `async with lock:` ends in the task that has entered
    carrier.manual = manual
    _find_generators(carrier, frame, threaded)
    return carrier


def _is_own_method(frame: FrameType, manager: object) -> bool:
    """Tell whether a frame belongs to the lock: a subclass's override, or the adapter for an AsyncExitStack."""
    code = frame.f_code
    if (code.co_name in _ENTER_OR_EXIT or code.co_name == "acquire") and code.co_argcount:
        return _self_of(frame) is manager
    return code is CoroutineMethod.__call__.__code__


def _self_of(frame: FrameType) -> object:
    return frame.f_locals.get(frame.f_code.co_varnames[0])


def _find_generators(carrier: Carrier, start: FrameType, threaded: bool) -> None:
    """Set `generators`, `may_move` and `statement` from the frames between `start` and the first ordinary function."""
    generator_flag = inspect.CO_GENERATOR if threaded else inspect.CO_ASYNC_GENERATOR
    is_entering = True  # the next frame is entering a context manager, and not iterating over a generator
    for frame in _frames_outwards(start):
        code = frame.f_code
        if code.co_name in _COMPREHENSIONS:
            continue  # Comprehension: `[stack.enter_context(each) for each in locks]` belongs to its function.
        if code.co_name in _ENTER:
            is_entering = True  # Wrapper: the `__enter__` of a `contextmanager` has started the generator.
        elif code.co_name in _EXIT_STACK_ENTER:
            # ExitStack: after `stack.enter_context(manager())`, the generator stays with the code that has the stack.
            is_entering, carrier.may_move = True, False
        elif code.co_flags & generator_flag:
            # Generator: `with lock: yield` contains the block. An outer `for row in rows(): yield row` does not.
            if is_entering:
                carrier.generators += (_identify(frame),)
                carrier.may_move = True
            is_entering = False
        elif is_entering:
            # Statement: `with manager():`, or a thread pool that runs `manager.__enter__`. See `is_suspended`.
            carrier.statement = _identify(frame), frame.f_lasti
            if not _ENTER.isdisjoint(code.co_names):
                carrier.may_move = False  # Manual entry: the caller of `manager.__enter__()` will also exit.
            if threaded and code.co_flags & _RESUMABLE:
                carrier.may_move = False  # Coroutine: it cannot continue while its thread waits for a lock.
            return
        else:
            return  # Consumer: `for row in rows():` may drop the generator, or pass it on.


def _frames_outwards(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _identify(frame: FrameType) -> _FrameId:
    return id(frame), id(frame.f_code)


def current_stack() -> Stack:
    """Return the frames that are running on this thread."""
    return {_identify(frame): frame.f_lasti for frame in _frames_outwards(sys._getframe().f_back)}


def generators_of(scope: Scope) -> tuple[_FrameId, ...]:
    """Return the generators that contain an acquisition, as keys of a `Stack`."""
    return scope.generators if isinstance(scope, Carrier) else ()


def may_outlive_finalizers(scope: Scope) -> bool:
    """Tell whether a hold that the garbage collector finalizes may still be needed by a generator's clean-up.

    The collector finalizes a generator and its hold in any order. An ExitStack, a wrapper or a manual entry may
    belong to such a generator too, and a coroutine that is being closed can still use a synchronous lock.
    """
    return isinstance(scope, Carrier)


def ends_from_elsewhere(entry: Scope, exit_: Scope) -> bool:
    """Tell whether an exit belongs to a block that another task or thread has entered."""
    if isinstance(entry, CallSite) and isinstance(exit_, CallSite):
        # Thread pool: `pool.submit(lock.__enter__); pool.submit(lock.__exit__, ...)` makes both calls from one
        # instruction. Another thread's `with` statement in the same function enters and exits from different ones.
        return entry == exit_ and entry.position == exit_.position
    return isinstance(entry, Carrier) and entry == exit_  # Moved: the same generator, ExitStack or wrapper


def is_suspended(scope: Scope) -> bool:
    """Tell whether a block is in a suspended generator. Call it while the block's acquirer is acquiring again.

    If so, other code may still end the block. Otherwise the new acquire is inside the block, and would wait forever.
    """
    if not isinstance(scope, Carrier) or not scope.may_move:
        return False
    if scope.thread is not None and scope.thread.ref() is None:
        # Collected: the garbage collector clears weak references before it closes the generator, so `frames` is stale.
        return True
    stack = current_stack() if scope.thread is None else scope.thread.frames
    if scope.statement is not None:
        frame, position = scope.statement
        # Inside the statement: in `with manager(): lock.acquire()`, the frame has advanced since the entry. A thread
        # pool that has run `manager.__enter__` is at the same instruction for its next job.
        if stack.get(frame, position) != position:
            return False
    # Inside the generator: in `with lock: lock.acquire(); yield`, the generator is on the stack.
    return not any(generator in stack for generator in scope.generators)
