"""Acquire any permit of a small semaphore: try each one, and then wait for all of them."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass

from .._core import Operation
from .._options import ONE_ATTEMPT, WaitLimit
from .._session.silence import reply_timeout
from .._transport.errors import SERVER_FAILURES
from .deadline import Deadline
from .hold import KeyHold
from .permits import Cursor, Permits
from .protocols import Owner

MAX_ORDERED = 4  # so few permits are searched in order; collisions cannot cost many round trips
MIN_SEARCH_TIME = 0.25  # seconds, as for a lock's first attempt


@dataclass
class AnyOf:
    """One call of `acquire()`. It waits in the engine for each permit, so permits are handed off without I/O."""

    permits: Permits
    cursor: Cursor
    deadline: Deadline
    _trying: KeyHold | None = None

    async def acquire(self, owner: Owner) -> KeyHold | None:
        """Like `Primitive.acquire`."""
        wait = self.deadline.wait
        if self.permits.limit > 1:
            owner = None  # to hold one permit and wait for any other is no deadlock
        if wait.limit is WaitLimit.ONE_ATTEMPT:
            return await self._search(owner)
        hold = None
        if wait.limit is WaitLimit.TIMEOUT:
            with contextlib.suppress(
                asyncio.TimeoutError
            ):  # the engine's wait finds out why there is no reply
                async with reply_timeout(max(wait.timeout, MIN_SEARCH_TIME), self._silent_for):
                    hold = await self._search(owner)
        else:
            hold = await self._search(owner)
        return hold or await self._wait_for_first(owner)

    def _silent_for(self) -> float:
        session = None if self._trying is None else self._trying.session
        return 0.0 if session is None else session._silent_for()

    def _new_hold(self, index: int, owner: Owner) -> KeyHold:
        mutex = self.permits.mutex(index + 1)
        return KeyHold(mutex.client, mutex.name, mutex.server_key, mutex.options, owner)

    async def _search(self, owner: Owner) -> KeyHold | None:
        """Return None if all permits are in use, or after a failure that a blocking acquire may outlast."""
        permits, cursor, ordered = self.permits, self.cursor, self.permits.limit <= MAX_ORDERED
        index = 0 if ordered and cursor.index is None else cursor.start(permits.limit)
        step, cursor.index = 1 if ordered else None, index + 1
        following = cursor.index
        for _ in range(permits.count_to_search()):
            hold = self._trying = self._new_hold(index, owner)
            try:
                await hold.acquire(ONE_ATTEMPT)
            except Exception:
                if hold.failure in SERVER_FAILURES and self.deadline.wait.limit is not WaitLimit.ONE_ATTEMPT:
                    return None
                raise
            if hold.acquired:
                # Without a concurrent search, this permit is likely to be free next time.
                if cursor.index == following:
                    cursor.index = index
                return hold
            self.deadline.ensure_open(permits.client, permits.name)
            step = step or permits.random_step()
            index = (index + step) % permits.limit
        return None

    async def _wait_for_first(self, owner: Owner) -> KeyHold | None:
        """Step all the waits from this task, so that a surplus grant is passed on before it counts as held."""
        self.deadline.ensure_open(self.permits.client, self.permits.name)
        woken, wait = asyncio.Event(), self.deadline.rest()
        ready: list[Operation[KeyHold | None]] = [
            self._new_hold(index, owner).acquire(wait) for index in range(self.permits.limit)
        ]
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
