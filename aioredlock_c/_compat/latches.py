"""Latches on which a calling thread or greenlet waits for the I/O thread."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections import deque
from collections.abc import Callable

from .._core import _fork_generation
from .greenlets import Latch, Library, native_local, native_lock, native_socket_pair, waiting_library

_per_thread = native_local()


def native_latch() -> Latch:
    """Create a latch that blocks the waiter's system thread."""
    lock = native_lock()
    lock.acquire()
    return lock


def caller_latch() -> Latch:
    """Create a latch for the caller to wait on while other greenlets run. Any system thread may release it."""
    library = waiting_library() if "greenlet" in sys.modules else None
    return native_latch() if library is None else _HubLatch(library)


class _HubLatch:
    """A latch that a greenlet waits on and any system thread may release, which eventlet's own do not allow."""

    def __init__(self, library: Library) -> None:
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

    def __init__(self, library: Library) -> None:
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
    def of_this_thread(cls, library: Library) -> _Doorbell:
        doorbells: dict[Library, _Doorbell] = vars(_per_thread).setdefault("doorbells", {})
        found = doorbells.get(library)
        if found is None or found._hub is not library.hub() or found._generation != _fork_generation():
            found = doorbells[library] = cls(library)
        return found

    def ring(self, latch: Latch) -> None:
        """Have the listener release a latch, if a greenlet waits on it. Any thread may call this."""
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
            if not has_rung():  # `ring` ignores a latch that was released before the line above
                if not self._listening:
                    self._library.spawn(functools.partial(self._listen, timeout))
                latch.acquire(timeout=timeout)
        finally:
            # After a timeout or a kill, wake the listener so that it ends with the last waiter.
            self.ring(latch)
            self._waiting.discard(latch)

    def _listen(self, timeout: float) -> None:
        """Run as a greenlet of the hub, and release the rung latches for as long as any greenlet waits."""
        if self._listening:  # several waiters have each spawned a listener
            return
        try:
            self._listening = True
            while self._waiting and self._generation == _fork_generation():
                if not self._rung:
                    with contextlib.suppress(TimeoutError):
                        self._library.wait_readable(self._reader.fileno(), timeout)
                if self._generation == _fork_generation():  # a child must not take its parent's bytes
                    self._release_rung()
        finally:
            self._listening = False

    def _release_rung(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._reader.recv(65536)
        while self._rung:
            if (latch := self._rung.popleft()) in self._waiting:
                self._waiting.remove(latch)
                latch.release()
