"""Limit how many connections of a client's pool our queries use at a time.

Most pools raise an error when they are exhausted, in the application's commands as well as in ours.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Hashable
from typing import TypeVar

from .._clients.errors import is_outage, with_message
from .._clients.redis_py import max_connections, pool_or_client
from .._core import _fork_generation
from .._state import PerLoop, PerPool

T = TypeVar("T")

MAX_CONCURRENT_QUERIES = 32
POOL_SHARE = 0.25
ASSUMED_POOL_SIZE = 32  # behind a Relay, for example


class _Limiter:
    """When a call finds the server unreachable, the queued calls fail too, instead of timing out one after another."""

    def __init__(self, client: object) -> None:
        share = int((max_connections(client) or ASSUMED_POOL_SIZE) * POOL_SHARE)
        self._size = max(1, min(share, MAX_CONCURRENT_QUERIES))
        self._outage: Exception | None = None  # the latest call's error, if it could not reach the server

    def _record_failure(self, error: Exception) -> None:
        # A copy, because the traceback would keep the pool alive.
        self._outage = with_message(error, str(error)) if is_outage(error) else None

    def _raise_new_outage(self, earlier: Exception | None) -> None:
        """Raise if another call has met an outage while this one was queued. `earlier` is `_outage` before that."""
        outage = self._outage
        if outage is not None and outage is not earlier:
            raise with_message(outage, str(outage))


class TaskLimiter(_Limiter):
    """The limit for the tasks of one event loop."""

    def __init__(self, client: object) -> None:
        super().__init__(client)
        self._semaphore = asyncio.Semaphore(self._size)

    async def run(self, call: Callable[[], Awaitable[T]]) -> T:
        """Await `call()` as soon as the limit allows."""
        earlier = self._outage
        async with self._semaphore:
            self._raise_new_outage(earlier)
            try:
                result = await call()
            except Exception as error:
                self._record_failure(error)
                raise
            self._outage = None
            return result


class _Slot:
    def __init__(self) -> None:
        self.mutex = threading.RLock()
        self.threads: set[int] = set()  # that hold or await the mutex; only used to balance the load


class ThreadLimiter(_Limiter):
    """The limit for threads and greenlets.

    It has one RLock per connection. `threading.Semaphore` is written in Python, so it loses a permit when a signal
    handler raises at the wrong moment, and it deadlocks when a handler sends a query of its own.
    """

    def __init__(self, client: object) -> None:
        super().__init__(client)
        self._slots = [_Slot() for _ in range(self._size)]

    def run(self, call: Callable[[], T]) -> T:
        """Call `call` on this thread as soon as the limit allows."""
        earlier, thread = self._outage, threading.get_ident()
        slot = self._slots[0]
        if slot.threads:
            # A nested call reuses its thread's slot: waiting for a second one could deadlock.
            slot = min(self._slots, key=lambda each: (thread not in each.threads, len(each.threads)))
        try:
            slot.threads.add(thread)
            with slot.mutex:
                self._raise_new_outage(earlier)
                try:
                    result = call()
                except Exception as error:
                    self._record_failure(error)
                    raise
                self._outage = None
                return result
        finally:
            slot.threads.discard(thread)


_task_limiters: PerLoop[TaskLimiter] = PerLoop()
# By node and fork generation: a child must not wait for slots that its parent's threads hold.
_thread_limiters: PerPool[dict[tuple[Hashable, int], ThreadLimiter]] = PerPool()


def task_limiter(client: object, node: Hashable) -> TaskLimiter:
    """Return the running loop's limiter for the client's pool. On a cluster, `node` identifies the pool."""
    return _task_limiters.get(pool_or_client(client), node, lambda: TaskLimiter(client))


def thread_limiter(client: object, node: Hashable) -> ThreadLimiter:
    """Return this process's limiter for the client's pool. On a cluster, `node` identifies the pool."""
    pool, key = pool_or_client(client), (node, _fork_generation())
    limiters = _thread_limiters.get(pool) or _thread_limiters.setdefault(pool, {})
    return limiters.get(key) or limiters.setdefault(key, ThreadLimiter(client))
