"""Run `run_as_leader` with timers that the test fires."""

import asyncio
import contextlib

import pytest
from support.losing import LONG_LEASE, skip_time
from support.waiting import HANG_TIMEOUT, aeventually

from aioredlock_c import run_as_leader

# Seconds that no test waits for. `Timers` recognizes each timer by its delay.
INTERVAL, WORK_TIMEOUT, STOP_TIMEOUT, REJOIN = DELAYS = 7001, 7002, 7003, 7004


class Timers:
    """Stands in for the `call_later` of the running loop."""

    def __init__(self, patch):
        self._loop, self._latest = asyncio.get_running_loop(), {}
        self._call_later = self._loop.call_later
        patch.setattr(self._loop, "call_later", self)
        patch.setattr("aioredlock_c.leader.backoff", lambda *_: REJOIN)

    def __call__(self, delay, *call, **options):
        handle = self._call_later(delay, *call, **options)
        if delay in DELAYS:
            self._latest[delay] = handle, call
        return handle

    def is_set(self, delay):
        return delay in self._latest and not self._latest[delay][0].cancelled()

    def fire_if_set(self, delay):
        if self.is_set(delay):
            _, (callback, *arguments) = self._latest.pop(delay)
            callback(*arguments)

    async def reach(self, delay):
        await aeventually(lambda: self.is_set(delay), HANG_TIMEOUT, f"the timer {delay} is not set")

    async def fire(self, delay):
        await self.reach(delay)
        self.fire_if_set(delay)


class Leader:
    """One call of `run_as_leader`. `locks` has the argument of each call of its work."""

    def __init__(self, client, key, work, timers, options):
        def noted(lock):
            self.locks.append(lock)
            return work(lock)

        self.locks, self.timers = [], timers
        defaults = {"work_timeout": WORK_TIMEOUT, "stop_timeout": STOP_TIMEOUT, "lease": LONG_LEASE}
        self.task = asyncio.create_task(run_as_leader(client, key, noted, **defaults | options))

    async def has_begun(self, rounds=1):
        await aeventually(lambda: len(self.locks) >= rounds, HANG_TIMEOUT)
        assert len(self.locks) == rounds

    def lose(self):
        """End the lease, as a pause of the process does."""
        skip_time(self.locks[-1].remaining())

    async def has_ended(self):
        await aeventually(self.task.done, HANG_TIMEOUT, "the call goes on")


@contextlib.asynccontextmanager
async def leading(client, key, work, **options):
    """Start a leader. If it still runs at the end, check that one cancellation ends it."""
    with pytest.MonkeyPatch.context() as patch:
        leader = Leader(client, key, work, Timers(patch), options)
        try:
            yield leader
        finally:
            if leader.task.cancel():
                await aeventually(
                    lambda: leader.timers.fire_if_set(STOP_TIMEOUT) or leader.task.done(), HANG_TIMEOUT
                )
                assert leader.task.cancelled()


async def hang(lock=None):
    await asyncio.Event().wait()


async def hang_in_clean_ups(lock, depth=3):
    try:
        await (hang_in_clean_ups(lock, depth - 1) if depth else hang())
    finally:
        await hang()
