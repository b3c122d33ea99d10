"""Acquire any permit of a semaphore by trying each one. It needs no board, but its cost grows with the limit."""

from __future__ import annotations

import asyncio
import contextlib
import math
from dataclasses import dataclass

from .._compat import clock
from .._compat.event_loop import jitter, timeout
from .._core import Operation
from .._options import ONE_ATTEMPT, WaitLimit, WaitPolicy
from .board import MAX_WITHOUT_BOARD, Permits
from .deadline import Deadline
from .hold import KeyHold
from .protocols import Owner

MAX_ORDERED = 4  # so few permits are searched in order; collisions cannot cost many round trips
MAX_UNSEEN = 16  # permits to wait for after a search that did not see all of them in use
SEARCH_RETRY_DELAY = 0.5  # seconds until such a search is repeated


class _SearchAgainError(Exception):
    """Ends a wait that does not cover all permits."""


@dataclass
class Cursor:
    """The index at which the next search starts. Callers that share a cursor start at different permits."""

    index: int | None = None


@dataclass
class AnyOf:
    """Tries each permit once, and then waits for all of them."""

    permits: Permits
    cursor: Cursor

    async def acquire(self, owner: Owner, deadline: Deadline) -> KeyHold | None:
        """Like `Primitive.acquire`. For a large semaphore, the caller counts the wait for `stats()`."""
        limit, limited = self.permits.limit, deadline.wait.limit is WaitLimit.TIMEOUT
        if limit > 1:
            owner = None  # to hold one permit and wait for any other is no deadlock
        if deadline.wait.limit is WaitLimit.ONE_ATTEMPT:
            return await self._search(owner, self.permits.count_to_search())
        while True:
            count = min(limit, MAX_UNSEEN)
            # A blocking acquire continues through outages. The wait below raises a permanent error again.
            with contextlib.suppress(Exception):
                async with timeout(deadline.rest().timeout if limited else None):
                    searched = self.permits.count_to_search()
                    if hold := await self._search(owner, searched):
                        return hold
                    count = max(count, searched)
            is_last = count == limit or deadline.time_left() < 2 * SEARCH_RETRY_DELAY
            with contextlib.suppress(_SearchAgainError):
                return await self._wait_for_first(owner, deadline.rest(), count, is_last)

    def _acquire_at(self, index: int, owner: Owner, wait: WaitPolicy) -> Operation[KeyHold | None]:
        mutex = self.permits.mutex(index + 1)
        hold = KeyHold(mutex.client, mutex.name, mutex.server_key, mutex.options, owner)
        hold.internal_wait = self.permits.limit > MAX_WITHOUT_BOARD
        return hold.acquire(wait)

    async def _search(self, owner: Owner, attempts: int) -> KeyHold | None:
        cursor, ordered = self.cursor, self.permits.limit <= MAX_ORDERED
        if cursor.index is None:
            cursor.index = 0 if ordered else jitter.randrange(self.permits.limit)
        index, step = cursor.index % self.permits.limit, 1 if ordered else None
        cursor.index = following = index + 1
        for _ in range(attempts):
            if hold := await self._acquire_at(index, owner, ONE_ATTEMPT):
                # Without a concurrent search, this permit is likely to be free next time.
                if cursor.index == following:
                    cursor.index = index
                return hold
            step = step or self._random_step()
            index = (index + step) % self.permits.limit
        return None

    def _random_step(self) -> int:
        """Return a step that visits every index. It is random, so that callers that collide do not stay together."""
        while math.gcd(step := jitter.randint(1, self.permits.limit), self.permits.limit) != 1:
            pass
        return step

    async def _wait_for_first(
        self, owner: Owner, wait: WaitPolicy, count: int, is_last: bool
    ) -> KeyHold | None:
        """Step all the waits from this task, so that a surplus grant is passed on before it counts as held."""
        woken = asyncio.Event()
        ready = [self._acquire_at(index, owner, wait) for index in range(count)]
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
                await (woken.wait() if is_last else clock.wait(woken, SEARCH_RETRY_DELAY))
                woken.clear()
                ready = [operation for operation in pending if operation.done()]
                if not ready and not is_last:
                    raise _SearchAgainError
        finally:
            for operation in pending:
                operation.close()
