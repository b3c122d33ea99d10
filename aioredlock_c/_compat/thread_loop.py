"""The event loop of the package's own threads, and its selectors.

Such a loop runs either on a greenlet with its library's own selector, or on a system thread that uses nothing patched.
"""

from __future__ import annotations

import asyncio
import logging
import selectors
import sys
import threading
import weakref
from asyncio.selector_events import BaseSelectorEventLoop
from collections.abc import Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, TypeGuard, TypeVar

from .._core import _monotonic
from .greenlets import GeventHub, patcher, patcher_of, unpatched
from .subinterpreters import HAS_FOREIGN_FUTURES

if TYPE_CHECKING:
    from _typeshed import FileDescriptorLike

T = TypeVar("T")

# getLogger() takes a mutex. A signal handler that interrupted it and used a lock would wait for the I/O thread, which
# may be creating a loop too.
_asyncio_log = logging.getLogger("asyncio")


class _QuietConstructor(BaseSelectorEventLoop):
    """Replaces the constructor of asyncio's selector loop with one that does not log "Using selector".

    If a log handler takes a synchronous lock, it needs the I/O thread's loop. Logging while that loop is being created
    would therefore recurse without end. asyncio's private attributes are set only if the record would be logged.
    """

    _make_self_pipe: Callable[[], None]

    def __init__(self, selector: selectors.BaseSelector) -> None:
        if not _asyncio_log.isEnabledFor(logging.DEBUG):
            super().__init__(selector)
            return
        asyncio.BaseEventLoop.__init__(self)
        self._selector = selector
        self._transports = weakref.WeakValueDictionary[int, asyncio.BaseTransport]()
        self._make_self_pipe()


class ThreadLoop(asyncio.SelectorEventLoop, _QuietConstructor):
    """The event loop of one of the package's threads. Its timers ignore fake clocks, such as freezegun's.

    Attributes:
        is_native: The loop runs on a `threads.NativeThread`, where greenlets would never be scheduled.
        latest_hub: The gevent hub of the latest caller: see `threads.use_hub`.
    """

    latest_hub: GeventHub | None = None

    def __init__(self, selector: selectors.BaseSelector, *, native: bool) -> None:
        self.is_native = native
        super().__init__(selector)

    def time(self) -> float:
        return _monotonic()

    if not TYPE_CHECKING and HAS_FOREIGN_FUTURES:  # see `subinterpreters`

        def create_future(self) -> asyncio.Future[object]:
            return asyncio.futures._PyFuture(loop=self)

        def create_task(self, coro: Coroutine[object, None, T], **options: object) -> asyncio.Task[T]:
            self._check_closed()
            return asyncio.tasks._PyTask(coro, loop=self, **options)


def is_native_loop(loop: object) -> TypeGuard[ThreadLoop]:
    """Return whether a loop is one of the package's, and runs on a system thread of its own."""
    return isinstance(loop, ThreadLoop) and loop.is_native


class SelectorWrapper(selectors.BaseSelector):
    """The base of a selector that wraps another selector and overrides only `select`."""

    def __init__(self, selector: selectors.BaseSelector) -> None:
        self._selector = selector

    def register(
        self, fileobj: FileDescriptorLike, events: int, data: object = None
    ) -> selectors.SelectorKey:
        return self._selector.register(fileobj, events, data)

    def unregister(self, fileobj: FileDescriptorLike) -> selectors.SelectorKey:
        return self._selector.unregister(fileobj)

    def get_map(self) -> Mapping[FileDescriptorLike, selectors.SelectorKey]:
        return self._selector.get_map()

    def close(self) -> None:
        self._selector.close()


def native_selector() -> selectors.BaseSelector:
    """Create a selector for an event loop on a `NativeThread`."""
    if patcher() is None:
        return selectors.DefaultSelector()
    select = unpatched("select")
    if not hasattr(select, "poll"):  # Windows, where SelectSelector looks up select.select at each call
        private_selectors = unpatched("selectors")
        vars(private_selectors)["select"] = select
        selector: selectors.BaseSelector = private_selectors.SelectSelector()
        return selector

    class PollSelector(selectors._PollLikeSelector):  # the public subclass is patched or removed
        _selector_cls = select.poll
        _EVENT_READ = select.POLLIN
        _EVENT_WRITE = select.POLLOUT

    return PollSelector()


def greenlet_selector() -> selectors.BaseSelector | None:
    """Create a selector for an event loop on a `threading.Thread` that is a greenlet. Wrap it in a `HidingSelector`.

    Returns:
        None if the loop needs a `NativeThread`: threads are not patched, or this is a system thread other than the
        main one. Such a thread belongs to a pool, and does not run its hub between jobs.
    """
    library = patcher_of(threading.get_ident)
    return library.selector() if library is not None and library.on_main_thread() else None


def run_forever(loop: asyncio.AbstractEventLoop, selector: selectors.BaseSelector) -> None:
    """Run a loop that uses `selector`, even if another greenlet is running a loop of its own."""
    if not isinstance(selector, HidingSelector):
        return loop.run_forever()
    selector.swap_running_loop()
    try:
        loop.run_forever()
    finally:
        selector.swap_running_loop()


class HidingSelector(SelectorWrapper):
    """A selector that hides its event loop from the greenlets that run while it waits.

    asyncio records one running loop per system thread. If other greenlets saw ours, `asyncio.run()` and Django's ORM
    would refuse to work in them. The hooks for asynchronous generators are per system thread as well.
    """

    def __init__(self, selector: selectors.BaseSelector) -> None:
        super().__init__(selector)
        self._saved_loop: asyncio.AbstractEventLoop | None = None
        self._saved_hooks = sys.get_asyncgen_hooks()

    def swap_running_loop(self) -> None:
        """Exchange the thread's asyncio state with the saved one."""
        loop, hooks = asyncio._get_running_loop(), sys.get_asyncgen_hooks()
        asyncio._set_running_loop(self._saved_loop)
        sys.set_asyncgen_hooks(*self._saved_hooks)
        self._saved_loop, self._saved_hooks = loop, hooks

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.swap_running_loop()
        try:
            return self._selector.select(timeout)
        finally:
            self.swap_running_loop()
