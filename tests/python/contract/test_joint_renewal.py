"""If locks of different types are renewed together and some keys are taken, exactly those locks are lost.

All locks of one form share a client. Each test begins with a call that keeps the GIL until all their renewals are due,
so that one batch has them all.
"""

import asyncio
import contextlib
import threading
import time

import pytest
import redis.asyncio
from support.client_kinds import close
from support.exclusion import as_violation, assert_exclusive
from support.gil import keep_gil, needs_gil

from aioredlock_c._io_thread.thread import io_thread
from contract.holder import TIMEOUT
from contract.scene import SHORT_LEASE, Scene, concurrently, until
from contract.subjects import SELECTED

pytestmark = [pytest.mark.slow, pytest.mark.wall_clock]
LEASE = 2 * SHORT_LEASE  # seconds; the first lock must have most of it left when the last has been acquired
CHECK_INTERVAL = (
    0.02  # seconds; much less than between two renewals, of which the second could correct the first
)
SUCCESSOR = "successor"
# For each lock of a subject, the index of the key that is taken, or None. A MultiLock and a reader have several keys.
TAKEN_KEYS = (None, 0, None, -1)


class HeldLock(Scene):
    """A scene with one holder, which records its losses."""

    taken_key = None
    is_evicted = False  # it is a reader that has kept its own key, but not its entry in the set of readers

    async def acquire(self, **options):
        self.losses = []
        holder = self.holder(lease=LEASE, on_lost=lambda _, error: self.losses.append(error), **options)
        self.owner = await holder.entered()

    def take_key(self, index):
        self.taken_key = self.essential_keys()[index]
        self.is_evicted = self.taken_key.endswith(":arl-readers")
        if self.is_evicted:
            self.admin.delete(self.taken_key)
        else:
            self.admin.set(self.taken_key, SUCCESSOR)

    async def assert_outcome(self):
        if self.taken_key is None:
            assert not self.losses, "a lock whose keys were not taken is lost"
            await self.owner.leave()
            assert not self.losses
            return
        with as_violation():
            await until(lambda: self.losses, lambda: f"the loss of {self.taken_key} was not reported")
        await self.leave_after_loss(self.owner)
        if not self.is_evicted:
            found = self.admin.pttl(self.taken_key), self.admin.getdel(self.taken_key)
            assert_exclusive(found == (-1, SUCCESSOR), f"{self.subject} has changed its successor's key")
        assert len(self.losses) == 1


@contextlib.asynccontextmanager
async def held_locks(store, **options):
    """Yield several locks of each subject, and afterwards check that exactly those with a taken key are lost."""
    async with contextlib.AsyncExitStack() as stack:
        for_threads, for_tasks = redis.from_url(store.url), redis.asyncio.from_url(store.url)
        for client in for_threads, for_tasks:
            stack.push_async_callback(close, client)
        locks = []
        for subject in SELECTED:
            clients = for_threads if subject.threaded else for_tasks, None, None
            for _ in TAKEN_KEYS:
                lock = HeldLock(subject, store, clients=clients, spare_permits=False)
                locks.append(await stack.enter_async_context(lock))
            await lock.lock_once()  # connect first
        await concurrently(lambda lock: lock.acquire(**options), locks)
        yield locks
        await concurrently(HeldLock.assert_outcome, locks)


def take_keys(locks):
    """Take a key of every second lock. Return the time by which the leases of those locks must end."""
    for lock, index in zip(locks, TAKEN_KEYS * len(SELECTED), strict=True):
        if index is not None:
            lock.take_key(index)
    return time.monotonic() + LEASE


def have_leases_ended(locks, deadline):
    """Check that no lock with a taken key has a lease beyond the deadline. Return whether the deadline has passed."""
    now = time.monotonic()  # read first, so that a delay makes a lease seem shorter, never longer
    for lock in locks:
        if lock.taken_key is not None:
            is_renewed = lock.owner.remaining() > max(deadline - now, 0)
            assert_exclusive(not is_renewed, f"{lock.subject} was renewed without {lock.taken_key}")
    return now > deadline


@contextlib.contextmanager
def blocked_io_thread():
    """Block the event loop of the synchronous locks."""
    is_blocked, may_run = threading.Event(), threading.Event()

    def block():
        is_blocked.set()
        may_run.wait()

    io_thread().loop.call_soon_threadsafe(block)
    try:
        assert is_blocked.wait(TIMEOUT)
        yield
    finally:
        may_run.set()


def test_by_the_event_loop(store):
    async def main():
        async with held_locks(store, stall_limit=0) as locks:
            deadline = take_keys(locks)
            keep_gil(LEASE / 3)
            # The loop checks the set of readers on a timer of its own, so it may renew an evicted reader's key first.
            while not have_leases_ended([lock for lock in locks if not lock.is_evicted], deadline):
                await asyncio.sleep(CHECK_INTERVAL)
            assert all(lock.counts("standby_renewals") == (0,) for lock in locks)

    asyncio.run(main())


def test_by_the_watchdog_thread(store, monkeypatch):
    monkeypatch.setenv("AIOREDLOCK_NATIVE_RENEWAL", "0")

    async def main():
        async with held_locks(store) as locks:
            with blocked_io_thread():
                deadline = take_keys(locks)
                keep_gil(LEASE / 2)
                while not have_leases_ended(locks, deadline):
                    time.sleep(CHECK_INTERVAL)

    asyncio.run(main())


@needs_gil
def test_by_the_rescue_thread(store):
    async def main():
        async with held_locks(store) as locks:
            with blocked_io_thread():  # or it could correct a lease before the check
                deadline = take_keys(locks)
                keep_gil(LEASE)
                assert have_leases_ended(locks, deadline)

    asyncio.run(main())
