"""Acquire any one of several mutexes: the algorithm of the semaphore."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable
from dataclasses import dataclass

from .._compat.event_loop import jitter, timeout
from .._options import ONE_ATTEMPT, WaitLimit, WaitPolicy, wait_policy
from .hold import KeyHold
from .mutex import Mutex
from .protocols import Owner

MAX_ORDERED = 4  # so few mutexes are searched in order; collisions cannot cost many round trips
MIN_QUEUE_TIME = 0.001  # seconds; no time at all would mean one more attempt, with its own reply timeout


@dataclass
class Cursor:
    """The index at which the next search starts. Callers that share a cursor start at different mutexes."""

    index: int | None = None


@dataclass
class AnyOf:
    """A `Primitive` that tries each mutex once, and then waits for all of them.

    Attributes:
        mutex_at: Returns the mutex with an index from 0 to `count` - 1.
    """

    mutex_at: Callable[[int], Mutex]
    count: int
    cursor: Cursor

    async def acquire(self, owner: Owner, wait: WaitPolicy) -> KeyHold | None:
        """See `Primitive`."""
        if self.count > 1:
            owner = None  # to hold one mutex and wait for any other is no deadlock
        if wait.limit is WaitLimit.ONE_ATTEMPT:
            return await self._search(owner)
        clock = asyncio.get_running_loop().time
        deadline = clock() + wait.timeout
        # A blocking acquire continues through outages. The wait below raises a permanent error again.
        with contextlib.suppress(Exception):
            async with timeout(wait.timeout if wait.limit is WaitLimit.TIMEOUT else None):
                if hold := await self._search(owner):
                    return hold
        return await self._wait_for_first(owner, wait_policy(True, max(deadline - clock(), MIN_QUEUE_TIME)))

    async def _search(self, owner: Owner) -> KeyHold | None:
        cursor, ordered = self.cursor, self.count <= MAX_ORDERED
        if cursor.index is None:
            cursor.index = 0 if ordered else jitter.randrange(self.count)
        index, step = cursor.index % self.count, 1 if ordered else None
        cursor.index = following = index + 1
        for _ in range(self.count):
            if hold := await self.mutex_at(index).acquire(owner, ONE_ATTEMPT):
                if (
                    cursor.index == following
                ):  # no concurrent search: this mutex is likely to be free next time
                    cursor.index = index
                return hold
            step = step or self._random_step()
            index = (index + step) % self.count
        return None

    def _random_step(self) -> int:
        """Return a step that visits every index. It is random, so that callers that collide do not stay together."""
        while math.gcd(step := jitter.randint(1, self.count), self.count) != 1:
            pass
        return step

    async def _wait_for_first(self, owner: Owner, wait: WaitPolicy) -> KeyHold | None:
        """Step all the waits from this task, so that a surplus grant is passed on before it counts as held."""
        woken = asyncio.Event()
        ready = [self.mutex_at(index).acquire(owner, wait) for index in range(self.count)]
        pending = dict.fromkeys(ready)
        try:
            while True:
                for operation in ready:
                    try:
                        operation.send(None)
                    except StopIteration as stop:
                        del pending[operation]
                        hold: KeyHold | None = stop.value
                        if hold is not None or not pending:
                            return hold
                    else:
                        operation.add_done_callback(lambda _: woken.set())
                await woken.wait()
                woken.clear()
                ready = [operation for operation in pending if operation.done()]
        finally:
            for operation in pending:
                operation.close()
