"""Threads and selectors that work whether or not gevent or eventlet has patched the standard library.

Both libraries replace threads with greenlets, which all block when one does. They patch modules in place, so a second
copy of a built-in module still has the original functions.
"""

from __future__ import annotations

import _socket
import _thread
import asyncio
import contextlib
import encodings.idna  # noqa: F401 - getaddrinfo imports it, and a child forked during that import would deadlock
import functools
import importlib.util
import selectors
import socket
import sys
import threading
import types
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, ClassVar, Literal, TypeAlias, TypeVar

from .._core import _fork_generation
from .cpython import start_thread

if TYPE_CHECKING:
    from _typeshed import FileDescriptorLike

T = TypeVar("T")
_IPv6Address: TypeAlias = tuple[str, int, int, int] | tuple[int, bytes]
AddressInfo: TypeAlias = (
    tuple[Literal[socket.AddressFamily.AF_INET], socket.SocketKind, int, str, tuple[str, int]]
    | tuple[Literal[socket.AddressFamily.AF_INET6], socket.SocketKind, int, str, _IPv6Address]
)


def are_greenlets() -> bool:
    """Return whether threads have been replaced with greenlets."""
    return not isinstance(_thread.start_new_thread, types.BuiltinFunctionType)


@functools.cache
def _unpatched(name: str) -> types.ModuleType:
    """Load a private copy of a module from the standard library."""
    spec = importlib.util.find_spec(name)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def _native_threads() -> types.ModuleType:
    return _unpatched("_thread") if are_greenlets() else _thread


# ---- threads ----


def native_lock() -> _thread.LockType:
    """Create a mutex that works across system threads and never switches greenlets."""
    lock: _thread.LockType = _native_threads().allocate_lock()
    return lock


def spawn(target: Callable[[], object], name: str) -> None:
    """Run `target` on a new daemon thread, or on a greenlet if threads are patched.

    Use this on the I/O thread: `Thread.start()` would switch to other greenlets, which would see its running loop.

    Raises:
        RuntimeError: The process cannot start another thread.
    """
    if are_greenlets():
        _thread.start_new_thread(target, ())
    else:
        start_thread(threading.Thread(target=target, name=name, daemon=True))


class NativeThread:
    """A daemon thread of the operating system, which runs even while all greenlets are blocked."""

    def __init__(self, target: Callable[[], object], name: str) -> None:
        self._target = target
        self._thread = None if are_greenlets() else threading.Thread(target=target, name=name, daemon=True)
        self._alive = native_lock()

    def start(self) -> None:
        """Start the thread, or raise RuntimeError."""
        if self._thread is not None:
            start_thread(self._thread)
        else:
            self._alive.acquire()
            _native_threads().start_new_thread(self._run, ())

    def _run(self) -> None:
        try:
            self._target()
        finally:
            self._alive.release()

    def join(self, timeout: float) -> None:
        """Wait up to `timeout` seconds for the thread to end."""
        if self._thread is not None and self._thread.is_alive():
            self._thread.join(timeout)
        elif self._alive.acquire(timeout=timeout):
            self._alive.release()


class NativeThreadLoop(asyncio.AbstractEventLoop):
    """A mixin for an event loop on a `NativeThread`, where greenlets would never be scheduled."""

    async def getaddrinfo(
        self, host: bytes | str | None, port: bytes | str | int | None, **hints: int
    ) -> list[AddressInfo]:
        return await getaddrinfo(host, port, **hints)


class _Worker:
    """A reusable system thread for code that uses patched sockets.

    gevent and eventlet create a hub in each thread that uses such a socket, and never close its file descriptors.
    """

    _idle: ClassVar[dict[int, list[_Worker]]] = {}  # by fork generation

    def __init__(self, idle: list[_Worker]) -> None:
        self._jobs: list[Callable[[], None]] = []
        self._no_job = native_lock()
        self._no_job.acquire()
        _native_threads().start_new_thread(self._serve, (idle,))

    @classmethod
    def run(cls, job: Callable[[], None]) -> None:
        """Run `job` on an idle worker, or on a new one. Only the watchdog thread calls this."""
        idle = cls._idle.setdefault(_fork_generation(), [])
        worker = idle.pop() if idle else cls(idle)
        worker._jobs.append(job)
        worker._no_job.release()

    def _serve(self, idle: list[_Worker]) -> None:
        while self._no_job.acquire():
            self._jobs.pop()()
            idle.append(self)


async def in_thread(work: Callable[[], T], undo: Callable[[T], object], *, native: bool = False) -> T:
    """Run a blocking function on a daemon thread and return its result.

    The loop's executor is no alternative: it may be saturated, and it shuts down before the exit handlers run.

    Args:
        work: The function. Its exception is raised here.
        undo: Receives the result if the caller has been cancelled or the loop is closed.
        native: Use a system thread even if threads are patched. A `NativeThreadLoop` always does.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def succeed(result: T) -> None:
        if future.done():
            undo(result)
        else:
            future.set_result(result)

    def fail(error: BaseException) -> None:
        if isinstance(error, (StopIteration, SystemExit, KeyboardInterrupt)):
            # Futures reject the first, and the others would stop the loop.
            error = RuntimeError(f"a thread has ended with {error!r}")
        if not future.done():
            future.set_exception(error)

    def run() -> None:
        try:
            result = work()
        except BaseException as error:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(fail, error)
            return
        try:
            loop.call_soon_threadsafe(succeed, result)
        except RuntimeError:
            undo(result)

    # Unlike Thread.start(), none of these blocks the loop until the thread runs.
    if native:
        _native_threads().start_new_thread(run, ())
    elif are_greenlets() and isinstance(loop, NativeThreadLoop):
        _Worker.run(run)
    else:
        _thread.start_new_thread(run, ())
    try:
        return await future
    except asyncio.CancelledError:
        if not future.cancelled() and future.exception() is None:  # the result had just arrived
            undo(future.result())
        raise


async def getaddrinfo(
    host: bytes | str | None, port: bytes | str | int | None, **hints: int
) -> list[AddressInfo]:
    """Resolve a host name on a system thread. The arguments are those of `socket.getaddrinfo`."""
    module: types.ModuleType = _socket if are_greenlets() else socket
    resolve: Callable[[], list[AddressInfo]] = functools.partial(module.getaddrinfo, host, port, **hints)
    try:
        return await in_thread(resolve, lambda addresses: None, native=True)
    except RuntimeError:  # no threads can be started during exit
        return resolve()


# ---- selectors ----


def native_selector() -> selectors.BaseSelector:
    """Create a selector for an event loop on a `NativeThread`."""
    if not are_greenlets():
        return selectors.DefaultSelector()
    select = _unpatched("select")
    if not hasattr(select, "poll"):  # Windows, where SelectSelector looks up select.select at each call
        private_selectors = _unpatched("selectors")
        vars(private_selectors)["select"] = select
        selector: selectors.BaseSelector = private_selectors.SelectSelector()
        return selector

    class PollSelector(selectors._PollLikeSelector):  # the public subclass is patched or removed
        _selector_cls = select.poll
        _EVENT_READ = select.POLLIN
        _EVENT_WRITE = select.POLLOUT

    return PollSelector()


def cooperative_selector() -> selectors.BaseSelector:
    """Create a selector for an event loop on a thread that may be a greenlet. Run that loop with `run_forever`."""
    return _GreenletSelector() if are_greenlets() else selectors.DefaultSelector()


def run_forever(loop: asyncio.AbstractEventLoop, selector: selectors.BaseSelector) -> None:
    """Run a loop that uses a `cooperative_selector`, even if another greenlet is running a loop of its own."""
    if not isinstance(selector, _GreenletSelector):
        return loop.run_forever()
    selector.swap_running_loop()
    try:
        loop.run_forever()
    finally:
        selector.swap_running_loop()


class _GreenletSelector(selectors.BaseSelector):
    """A selector that hides its event loop from the greenlets that run while it waits.

    asyncio records one running loop per system thread. If other greenlets saw ours, `asyncio.run()` and Django's ORM
    would refuse to work in them. The hooks for asynchronous generators are per system thread as well.
    """

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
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
