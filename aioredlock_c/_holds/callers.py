"""Identify the calling task or thread, and remember what it holds."""

from __future__ import annotations

import asyncio
import threading
import weakref
from types import FrameType
from typing import Literal, TypeAlias

from .._compat import greenlets
from .._compat.event_loop import require_loop, running_loop
from .._compat.weak import WeakKeys, WeakValues
from .._core import _acquirers, _fork_generation
from .._log import log
from .._transport.detect import effective_pool
from .base import BaseHold, CallerRef, Owner, ThreadId
from .inner import InnerHold
from .key import Mutex
from .scope import Carrier, Scope, ThreadStack, current_stack, scope_of

Mode: TypeAlias = Literal["exclusive", "read", "write"]
_KeyId: TypeAlias = tuple[int, int, str, Mode]


class Holdings:
    """What one task or thread holds. Only that owner, and the event loop that serves it, may call the methods.

    Attributes:
        ref: The owner's identity. If only holds had this weak reference, the garbage collector would clear it when it
            collects a generator with its hold, before the generator's clean-up releases the lock.
        stack: The thread's stack, for as long as one of its generators has an acquisition.
    """

    stack: weakref.ref[ThreadStack] | None = None
    _watched: set[weakref.ref[BaseHold]] | None = None
    # Weak, so that a forgotten lock is still released when it is collected.
    _holds: WeakValues[_KeyId, InnerHold] | None = None

    def __init__(self, owner: asyncio.Task[object] | greenlets.Greenlet | None = None) -> None:
        self.ref: CallerRef = weakref.ref(self if owner is None else owner)
        hash(self.ref)  # a weak reference has a hash only if that was computed while its target lived

    def find(self, mutex: Mutex, mode: Mode) -> InnerHold | None:
        """Return the owner's unreleased hold of a lock. It may have been lost."""
        hold = None if self._holds is None else self._holds.get(_identify(mutex, mode))
        return hold if hold is not None and hold.is_in_use() else None

    def add(self, mutex: Mutex, mode: Mode, hold: InnerHold) -> None:
        """Remember a hold for as long as it has users."""
        if self._holds is None:
            self._holds = WeakValues()
        self._holds.set(_identify(mutex, mode), hold)

    def warn_if_task_fails(self, task: asyncio.Task[object], hold: BaseHold) -> None:
        """Log a hold that outlives its failed task. It is not released, because another task may be using it."""
        if self._watched is None:
            self._watched = set()
            task.add_done_callback(self._on_task_done)
        self._watched.add(weakref.ref(hold, self._watched.discard))

    def _on_task_done(self, task: asyncio.Task[object]) -> None:
        watched, self._watched = self._watched or set(), None
        holds = [reference() for reference in list(watched)]
        watched.clear()  # each weak reference's callback refers to the set, which makes a cycle
        keys = [hold.key for hold in holds if hold is not None and hold.remaining() > 0]
        # A finished task has a stack only if it has failed. exception() would silence "never retrieved".
        if keys and (task.cancelled() or task.get_stack(limit=1)):
            log.warning(
                "lock %s stays held although the task that acquired it has failed or was cancelled. "
                "Use `async with`, or call release() in a `finally` clause",
                ", ".join(map(repr, sorted(set(keys)))),
            )


def _identify(mutex: Mutex, mode: Mode) -> _KeyId:
    """Return the key of a lock in `Holdings`. It changes with a fork, because a child holds nothing."""
    # The hold keeps the pool alive, so the pool's id() is not reused.
    return _fork_generation(), id(effective_pool(mutex.client)), mutex.server_key, mode


class Caller:
    """A task or a thread.

    Attributes:
        ref: Its identity. Unlike a thread ID, it never equals that of a later thread.
    """

    __slots__ = ("holdings", "owner", "ref")

    def __init__(self, owner: Owner, holdings: Holdings) -> None:
        self.owner, self.holdings, self.ref = owner, holdings, holdings.ref

    @property
    def is_thread(self) -> bool:
        """Whether it calls a synchronous lock."""
        return isinstance(self.owner, int)


_of_tasks: WeakKeys[asyncio.Task[object], Holdings] = WeakKeys()
_of_greenlets: WeakKeys[greenlets.Greenlet, Holdings] = WeakKeys()
_of_threads = greenlets.native_local()


def calling_task() -> Caller:
    """Return the running task. Outside of a task, every call returns a different caller."""
    task = asyncio.current_task(require_loop())
    if task is None:
        return Caller(None, Holdings())
    return Caller(task, _of_tasks.get(task) or _of_tasks.setdefault(task, Holdings(task)))


def calling_thread() -> Caller:
    """Return the running thread, or the greenlet under gevent and eventlet."""
    if (greenlet := greenlets.calling_greenlet()) is not None:
        holdings = _of_greenlets.get(greenlet) or _of_greenlets.setdefault(greenlet, Holdings(greenlet))
        return Caller(ThreadId(id(greenlet)), holdings)
    holdings = vars(_of_threads).get("holdings") or vars(_of_threads).setdefault("holdings", Holdings())
    return Caller(ThreadId(threading.get_ident()), holdings)


def task_lineage() -> tuple[CallerRef, ...]:
    """Return the running task, if any, and then the acquirers from which it has inherited its context."""
    loop = running_loop()
    task = None if loop is None else asyncio.current_task(loop)
    return _acquirers() if task is None else (weakref.ref(task), *_acquirers())


def begin_thread_acquire(lock: object, frame: FrameType | None, caller: Caller) -> Scope:
    """Return the scope of a synchronous acquire, and record the stack with which `is_suspended` will compare."""
    holdings, scope = caller.holdings, scope_of(lock, frame, threaded=True)
    stack = None if holdings.stack is None else holdings.stack()
    if stack is not None:  # a generator of this thread has an earlier acquisition
        stack.frames = current_stack()
    if isinstance(scope, Carrier) and scope.may_move:
        scope.thread = stack or ThreadStack()
        holdings.stack = scope.thread.ref
    return scope
