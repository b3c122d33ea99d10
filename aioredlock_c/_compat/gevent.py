"""Threads, waits and selectors that work with gevent and eventlet, whichever modules they have patched.

- A caller is a greenlet if a hub schedules it, and waits in its thread's hub if there is one. No patch is needed.
- A background loop is either a greenlet with its library's own selector, or a system thread with nothing patched.

Both libraries patch modules in place, so a second copy of a built-in module still has the original functions.
"""

from __future__ import annotations

import _socket
import _thread
import abc
import asyncio
import contextlib
import contextvars
import encodings.idna  # noqa: F401 - getaddrinfo imports it, and a child forked during that import would deadlock
import functools
import importlib.util
import select
import selectors
import socket
import sys
import threading
import time
import types
import weakref
from collections import deque
from collections.abc import Callable
from importlib import import_module
from typing import ClassVar, Literal, Protocol, TypeAlias, TypeVar

from .._core import _fork_generation
from .cpython import start_thread
from .event_loop import SelectorWrapper

T = TypeVar("T")
_IPv6Address: TypeAlias = tuple[str, int, int, int] | tuple[int, bytes]
AddressInfo: TypeAlias = (
    tuple[Literal[socket.AddressFamily.AF_INET], socket.SocketKind, int, str, tuple[str, int]]
    | tuple[Literal[socket.AddressFamily.AF_INET6], socket.SocketKind, int, str, _IPv6Address]
)


class Greenlet(Protocol):
    """The part of `greenlet.greenlet` that is used here."""

    @property
    def parent(self) -> Greenlet | None: ...


class Latch(Protocol):
    """A lock that starts out locked: one party waits in `acquire` until another calls `release`."""

    def acquire(self, *, timeout: float) -> bool: ...
    def release(self) -> object: ...


# ---- the two libraries ----


class _Library(abc.ABC):
    """gevent or eventlet, as the current system thread sees it. Only `hub` may be used if it is not imported."""

    @abc.abstractmethod
    def hub(self) -> Greenlet | None:
        """Return the greenlet of the thread's hub, without creating one."""

    @abc.abstractmethod
    def on_main_thread(self) -> bool:
        """Return whether this is the system thread that has imported the library."""

    @abc.abstractmethod
    def spawn(self, target: Callable[[], object]) -> None:
        """Schedule a new greenlet, without switching."""

    @abc.abstractmethod
    def sleep(self, seconds: float) -> None:
        """Let other greenlets run."""

    @abc.abstractmethod
    def wait_readable(self, descriptor: int, timeout: float) -> None:
        """Let other greenlets run until a socket is readable, or raise TimeoutError."""

    @abc.abstractmethod
    def latch(self) -> Latch:
        """Create a latch for two greenlets of this thread."""

    @abc.abstractmethod
    def selector(self) -> selectors.BaseSelector:
        """Create a selector that waits in the hub."""


class _Gevent(_Library):
    def hub(self) -> Greenlet | None:
        find = getattr(sys.modules.get("gevent.hub"), "_get_hub", None)
        return None if find is None else find()

    def on_main_thread(self) -> bool:
        return bool(import_module("gevent").get_hub().main_hub)

    def spawn(self, target: Callable[[], object]) -> None:
        import_module("gevent").spawn_raw(target)

    def sleep(self, seconds: float) -> None:
        import_module("gevent").sleep(seconds)

    def wait_readable(self, descriptor: int, timeout: float) -> None:
        import_module("gevent.socket").wait_read(descriptor, timeout)

    def latch(self) -> Latch:
        latch: Latch = import_module("gevent.lock").Semaphore(0)
        return latch

    def selector(self) -> selectors.BaseSelector:
        selector: selectors.BaseSelector = import_module("gevent.selectors").GeventSelector()
        return selector


class _Eventlet(_Library):
    def hub(self) -> Greenlet | None:
        state = getattr(sys.modules.get("eventlet.hubs"), "_threadlocal", None)
        return getattr(getattr(state, "hub", None), "greenlet", None)

    def on_main_thread(self) -> bool:
        original = import_module("eventlet.patcher").original("threading")
        return bool(original.get_ident() == original.main_thread().ident)

    def spawn(self, target: Callable[[], object]) -> None:
        import_module("eventlet").spawn_n(target)

    def sleep(self, seconds: float) -> None:
        import_module("eventlet").sleep(seconds)

    def wait_readable(self, descriptor: int, timeout: float) -> None:
        hubs = import_module("eventlet.hubs")
        hubs.trampoline(descriptor, read=True, timeout=timeout, timeout_exc=TimeoutError)

    def latch(self) -> Latch:
        latch: Latch = import_module("eventlet.semaphore").Semaphore(0)
        return latch

    def selector(self) -> selectors.BaseSelector:
        selector: selectors.BaseSelector = import_module("eventlet.green.selectors").DefaultSelector()
        return selector


_LIBRARIES = {"gevent": _Gevent(), "eventlet": _Eventlet()}


def _patcher_of(member: object) -> _Library | None:
    """Return the library that has put a function or class into the standard library, if any."""
    return _LIBRARIES.get(str(getattr(member, "__module__", "")).partition(".")[0])


def _patcher() -> _Library | None:
    """Return the library that has patched anything that blocks, if any."""
    members = socket.socket, socket.getaddrinfo, select.select, selectors.DefaultSelector, time.sleep
    return next(filter(None, map(_patcher_of, (_thread.start_new_thread, *members))), None)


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


# Bound now, so a later patch does not affect them. The mutex works across system threads and never switches greenlets.
native_lock: Callable[[], _thread.LockType] = _native_threads().allocate_lock
native_ident: Callable[[], int] = _native_threads().get_ident
native_local: type[threading.local] = _native_threads()._local

_per_thread = native_local()


# ---- callers ----


def _scheduler_of(greenlet: Greenlet) -> _Library | None:
    """Return the library whose hub has started a greenlet of this thread, directly or not."""
    for library in _LIBRARIES.values():
        if (hub := library.hub()) is not None:
            ancestor = greenlet.parent
            while ancestor is not None and ancestor is not hub:
                ancestor = ancestor.parent
            if ancestor is hub:
                return library
    return None


def _current() -> Greenlet | None:
    find = getattr(sys.modules.get("greenlet"), "getcurrent", None)
    return None if find is None else find()


def calling_greenlet() -> Greenlet | None:
    """Return the running greenlet if it is a caller of its own, or None if the caller is the system thread.

    Greenlets without a hub, such as those of SQLAlchemy, act for their thread unless threads are patched.
    """
    if "greenlet" not in sys.modules or (current := _current()) is None or current.parent is None:
        return None
    return current if are_greenlets() or _scheduler_of(current) else None


def _waiting_library() -> _Library | None:
    """Return the library in whose hub the caller must wait, or None if it may block its system thread."""
    if (current := _current()) is None:
        return None
    for library in _scheduler_of(current), _patcher(), *_LIBRARIES.values():
        if library is not None and (hub := library.hub()) is not None:
            return None if hub is current else library  # a hub's own callbacks cannot switch
    return None


def may_block() -> bool:
    """Return whether the caller may block its system thread, because no hub is waiting to run."""
    return "greenlet" not in sys.modules or _waiting_library() is None


def native_socket_pair() -> tuple[_socket.socket, _socket.socket]:
    """Create two connected, non-blocking sockets that belong to no hub."""
    first, second = (_socket.socket(fileno=each.detach()) for each in socket.socketpair())
    first.setblocking(False)
    second.setblocking(False)
    return first, second


def sleep(seconds: float) -> None:
    """Like `time.sleep`, but other greenlets run even if that function is not patched."""
    library = None if _patcher_of(time.sleep) else _waiting_library()
    (time.sleep if library is None else library.sleep)(seconds)


def native_latch() -> Latch:
    """Create a latch that blocks the waiter's system thread."""
    lock = native_lock()
    lock.acquire()
    return lock


def caller_latch() -> Latch:
    """Create a latch for the caller to wait on while other greenlets run. Any system thread may release it."""
    library = _waiting_library() if "greenlet" in sys.modules else None
    return native_latch() if library is None else _HubLatch(library)


class _HubLatch:
    """The libraries' own primitives cannot be used for this: those of eventlet work only within one thread."""

    def __init__(self, library: _Library) -> None:
        self._doorbell = _Doorbell.of_this_thread(library)
        self._latch = library.latch()
        self._released = False

    def acquire(self, *, timeout: float) -> bool:
        if not self._released:
            self._doorbell.wait(self._latch, timeout, lambda: self._released)
        return self._released

    def release(self) -> None:
        self._released = True
        self._doorbell.ring(self._latch)


class _Doorbell:
    """A socket pair through which other threads wake the greenlets of one hub.

    A greenlet listens only while others wait, so that an idle hub can end, and a forked child inherits no listener.
    """

    def __init__(self, library: _Library) -> None:
        self._reader, self._writer = native_socket_pair()
        self._library, self._hub, self._generation = library, library.hub(), _fork_generation()
        self._waiting: set[Latch] = set()
        self._rung: deque[Latch] = deque()
        self._listening = False

    def __del__(self) -> None:
        with contextlib.suppress(AttributeError):  # __init__ has found no free descriptors
            self._reader.close()
            self._writer.close()

    @classmethod
    def of_this_thread(cls, library: _Library) -> _Doorbell:
        doorbells: dict[_Library, _Doorbell] = vars(_per_thread).setdefault("doorbells", {})
        found = doorbells.get(library)
        if found is None or found._hub is not library.hub() or found._generation != _fork_generation():
            found = doorbells[library] = cls(library)
        return found

    def ring(self, latch: Latch) -> None:
        """Have the listener release a latch, if a greenlet waits on it. Any thread."""
        if latch in self._waiting:
            self._rung.append(latch)
            with contextlib.suppress(OSError):  # the buffer is full, so the listener wakes anyway
                self._writer.send(b"\0")

    def wait(self, latch: Latch, timeout: float, has_rung: Callable[[], bool]) -> None:
        """Wait for `ring(latch)`, for at most `timeout` seconds."""
        if self._generation != _fork_generation():  # the greenlet was waiting when the process forked
            latch.acquire(timeout=timeout)
            return
        try:
            self._waiting.add(latch)
            if not has_rung():
                if not self._listening:
                    self._library.spawn(functools.partial(self._listen, timeout))
                latch.acquire(timeout=timeout)
        finally:
            self.ring(latch)  # after a timeout or a kill, the listener may have nobody left to wait for
            self._waiting.discard(latch)

    def _listen(self, timeout: float) -> None:
        if self._listening:  # several waiters have spawned one
            return
        try:
            self._listening = True
            while self._waiting and self._generation == _fork_generation():
                if not self._rung:
                    with contextlib.suppress(TimeoutError):
                        self._library.wait_readable(self._reader.fileno(), timeout)
                if self._generation == _fork_generation():  # a child must not take its parent's bytes
                    self._answer()
        finally:
            self._listening = False

    def _answer(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._reader.recv(65536)
        while self._rung:
            if (latch := self._rung.popleft()) in self._waiting:
                self._waiting.remove(latch)
                latch.release()


# ---- threads ----


def main_idents() -> set[int]:
    """Return the identifiers of the main thread. eventlet lists it a second time, under that of its greenlet."""
    listed = [each for each in threading.enumerate() if type(each).__name__ == "_MainThread"]
    return {each.ident for each in (threading.main_thread(), *listed) if each.ident is not None}


def spawn(target: Callable[[], object], name: str) -> None:
    """Run `target` on a daemon thread, or on a greenlet if threads are patched and this thread can schedule it.

    Use this on the I/O thread: `Thread.start()` would switch to other greenlets, which would see its running loop.

    Raises:
        RuntimeError: The process cannot start another thread.
    """
    if not are_greenlets():
        start_thread(threading.Thread(target=target, name=name, daemon=True))
    elif isinstance(asyncio._get_running_loop(), NativeThreadLoop):
        _Worker.run(target)
    else:
        _thread.start_new_thread(target, ())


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
    """A mixin for an event loop on a `NativeThread`, where greenlets would never be scheduled.

    Attributes:
        latest_hub: See `use_hub`.
    """

    latest_hub: GeventHub | None = None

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
        self._jobs: list[Callable[[], object]] = []
        self._no_job = native_lock()
        self._no_job.acquire()
        _native_threads().start_new_thread(self._serve, (idle,))

    @classmethod
    def run(cls, job: Callable[[], object]) -> None:
        """Run `job` on an idle worker, or on a new one."""
        idle = cls._idle.setdefault(_fork_generation(), [])
        try:
            worker = idle.pop()
        except IndexError:
            worker = cls(idle)
        worker._jobs.append(job)
        worker._no_job.release()

    def _serve(self, idle: list[_Worker]) -> None:
        while self._no_job.acquire():
            self._jobs.pop()()
            idle.append(self)


class _GeventLoop(Protocol):
    def run_callback_threadsafe(self, function: Callable[..., object], *args: object) -> object: ...


class GeventHub(Protocol):
    """The part of `gevent.hub.Hub` that is used here. A destroyed hub has no loop."""

    loop: _GeventLoop | None


_callers_hub: contextvars.ContextVar[GeventHub] = contextvars.ContextVar("aioredlock_c hub")
# Loops on a greenlet that other system threads call. Those may fill the hub's thread pool while they wait for a lock,
# and gevent needs that pool to resolve a host, so a connection attempt on the same hub would never end.
_shared_loops: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()


def hub_of_sockets() -> GeventHub | None:
    """Return the calling thread's hub if sockets are gevent's, which work only on the thread that opened them."""
    if "gevent" not in sys.modules or not isinstance(_patcher_of(socket.socket), _Gevent):
        return None
    hub: GeventHub = sys.modules["gevent"].get_hub()
    return hub


def use_hub(hub: GeventHub) -> None:
    """Record a caller's `hub_of_sockets` for `in_thread`. Call this on the loop, in the caller's context.

    A `NativeThreadLoop` uses the client's pool on that hub. Work outside any caller's context, such as reloading a
    cluster's slots, goes to the latest caller's hub.
    """
    if isinstance(loop := asyncio.get_running_loop(), NativeThreadLoop):
        _callers_hub.set(hub)
        loop.latest_hub = hub
    elif hub is not sys.modules["gevent"].get_hub():
        _shared_loops.add(loop)


def _start_helper(loop: asyncio.AbstractEventLoop, job: Callable[[], None], uses_pool: bool) -> None:
    """Unlike Thread.start(), this does not block the loop until the job runs."""
    if not uses_pool and loop in _shared_loops:
        _Worker.run(job)
    elif not isinstance(loop, NativeThreadLoop) or _patcher() is None:
        _thread.start_new_thread(job, ())
    elif uses_pool and (hub := _callers_hub.get(loop.latest_hub)) is not None and hub.loop is not None:
        hub.loop.run_callback_threadsafe(_LIBRARIES["gevent"].spawn, job)
    else:
        _Worker.run(job)


async def in_thread(
    work: Callable[[], T], undo: Callable[[T], object], *, native: bool = False, uses_pool: bool = True
) -> T:
    """Run a blocking function on a daemon thread and return its result.

    The loop's executor is no alternative: it may be saturated, and it shuts down before the exit handlers run.

    Args:
        work: The function. Its exception is raised here.
        undo: Receives the result if the caller has been cancelled or the loop is closed.
        native: Use a system thread even if threads are patched. `work` must use nothing that is patched.
        uses_pool: `work` may use the application's sockets, so under gevent it needs their hub: see `use_hub`.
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

    if native:
        _native_threads().start_new_thread(run, ())
    else:
        _start_helper(loop, run, uses_pool)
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
    module: types.ModuleType = _socket if _patcher_of(socket.getaddrinfo) else socket
    resolve: Callable[[], list[AddressInfo]] = functools.partial(module.getaddrinfo, host, port, **hints)
    try:
        return await in_thread(resolve, lambda addresses: None, native=True)
    except RuntimeError:  # no threads can be started during exit
        return resolve()


# ---- selectors ----


def native_selector() -> selectors.BaseSelector:
    """Create a selector for an event loop on a `NativeThread`."""
    if _patcher() is None:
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


def greenlet_selector() -> selectors.BaseSelector | None:
    """Create a selector for an event loop on a `threading.Thread` that is a greenlet. Wrap it in a `HidingSelector`.

    Returns:
        None if the loop needs a `NativeThread`: threads are not patched, or this is a system thread other than the
        main one. Such a thread belongs to a pool, and does not run its hub between jobs.
    """
    library = _patcher_of(threading.get_ident)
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
