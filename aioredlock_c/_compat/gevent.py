"""Threads, also where gevent or eventlet has put greenlets in their place.

Greenlets of one thread are blocked together. Both libraries replace functions in modules of the standard library; a
second copy of such a module has those of Python.

threading.Thread.start() waits until the thread runs, and may turn what a signal's handler raises meanwhile into a
RuntimeError. What starts a thread here does not wait.
"""

from __future__ import annotations

import _socket
import _thread
import asyncio
import encodings.idna  # noqa: F401 - a look-up imports it: the child of a fork within that would wait for ever
import functools
import importlib.util
import selectors
import socket
import types
from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")


def _copy_of(module: str) -> Any:
    spec: Any = importlib.util.find_spec(module)
    copy = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(copy)
    return copy


def are_greenlets() -> bool:
    """Has one of these libraries replaced threads?"""
    return not isinstance(_thread.start_new_thread, types.BuiltinFunctionType)


async def in_thread(work: Callable[[], T], undo: Callable[[T], object], start: Any = None) -> T:
    """What `work` returns or raises on a daemon thread of its own. Where nobody waits any more, `undo` gets it.

    start: what starts the thread; None: _thread.start_new_thread, which may make a greenlet.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def deliver(result: Any, error: BaseException | None) -> None:
        if not future.done():
            future.set_result(result) if error is None else future.set_exception(error)
        elif error is None:
            undo(result)

    def run() -> None:
        result, error = None, None
        try:
            result = work()
        except BaseException as raised:
            error = raised
            if isinstance(raised, (StopIteration, SystemExit, KeyboardInterrupt)):
                # No future takes the first one, and the others would end the loop.
                error = RuntimeError(f"a thread has ended with {raised!r}")
        try:
            loop.call_soon_threadsafe(deliver, result, error)
        except RuntimeError:  # the loop is closed
            if error is None:
                undo(result)  # type: ignore[arg-type]

    (start or _thread.start_new_thread)(run, ())
    try:
        return await future
    except asyncio.CancelledError:
        if not future.cancelled() and future.exception() is None:  # the result had just come
            undo(future.result())
        raise


async def getaddrinfo(host: Any, port: Any, **hints: int) -> Any:
    """On a thread of its own: those of asyncio may all be busy, and end before the interpreter does."""
    greenlets = are_greenlets()
    look_up: Any = functools.partial((_socket if greenlets else socket).getaddrinfo, host, port, **hints)
    try:
        return await in_thread(look_up, id, _copy_of("_thread").start_new_thread if greenlets else None)
    except RuntimeError:  # the interpreter ends, and has no more threads
        return look_up()


class Thread:
    """A thread of the system beside greenlets. It has what we need of threading.Thread."""

    ident = 0  # it may be joined

    def __init__(self, target: Callable[[], object], **options: object) -> None:
        self._target, self._system = target, _copy_of("_thread")
        self._over = self._system.allocate_lock()

    def start(self) -> None:
        self._over.acquire()
        self._system.start_new_thread(self._work, ())

    def _work(self) -> None:
        try:
            self._target()
        finally:
            self._over.release()

    def join(self, seconds: float) -> None:
        if self._over.acquire(timeout=seconds):
            self._over.release()

    def is_alive(self) -> bool:
        return bool(self._over.locked())


class Loop(asyncio.SelectorEventLoop):
    """An event loop for such a thread."""

    def __init__(self) -> None:
        select = _copy_of("select")
        if hasattr(select, "poll"):
            events = {"_EVENT_READ": select.POLLIN, "_EVENT_WRITE": select.POLLOUT}
            poll_like: Any = selectors._PollLikeSelector
            selector = type("Selector", (poll_like,), {"_selector_cls": select.poll, **events})
        else:  # Windows, where this one looks select.select up at each call
            copy = _copy_of("selectors")
            copy.select, selector = select, copy.SelectSelector
        super().__init__(selector())

    async def getaddrinfo(self, host: Any, port: Any, **hints: int) -> Any:
        return await getaddrinfo(host, port, **hints)
