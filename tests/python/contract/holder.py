"""A task or a thread that enters a lock's block and stays there, controlled from a coroutine."""

import asyncio
import concurrent.futures
import os
import threading

from aioredlock_c import sync

TIMEOUT = float(os.environ.get("AIOREDLOCK_TEST_TIMEOUT", 60))  # seconds until a missing event is a failure


async def finished(future, what="the call did not return"):
    """Return a future's result. Unlike `wait_for`, do not rely on cancellation, which is under test."""
    await asyncio.wait([future], timeout=TIMEOUT)
    assert future.done(), what
    return future.result()


def start_thread(job):
    threading.Thread(target=job, daemon=True).start()


def in_thread(function, *arguments, start=start_thread):
    """Return the future of a call. A pool would reuse threads, which reentrant locks take for one owner."""
    future = concurrent.futures.Future()
    future.set_running_or_notify_cancel()

    def job():
        try:
            future.set_result(function(*arguments))
        except BaseException as error:
            future.set_exception(error)

    start(job)
    return asyncio.wrap_future(future)


def start_block(subject, lock, body=lambda handle: None):
    """Run a plain function under the lock, in a new task or thread. Return the future of its result."""

    async def async_body(handle):
        return body(handle)

    if subject.threaded:
        return in_thread(subject.call, lock, body)
    return asyncio.ensure_future(subject.acall(lock, async_body))


class Holder:
    """Starts to acquire at once.

    Attributes:
        handle: The result of `with`, once it has entered.
        block: The future of the whole `with` statement.
    """

    def __init__(self, subject, lock):
        self.handle = self._lease = None
        self._loop = asyncio.get_running_loop()
        self._entered = self._loop.create_future()
        if subject.threaded:
            self.may_leave = threading.Event()
            self.block = in_thread(subject.call, lock, self._stay_in_thread)
        else:
            self.may_leave = asyncio.Event()
            self.block = asyncio.ensure_future(subject.acall(lock, self._stay_in_task))

    def _stay_in_thread(self, handle):
        self.handle = handle
        # A sync.Lock is thread-local, so it would tell every other thread that it is not held.
        self._lease = handle._arl_hold if isinstance(handle, sync.Lock) else handle
        self._loop.call_soon_threadsafe(self._entered.set_result, None)
        self.may_leave.wait()

    async def _stay_in_task(self, handle):
        self.handle = self._lease = handle
        self._entered.set_result(None)
        await self.may_leave.wait()

    @property
    def has_entered(self):
        return self._entered.done()

    def remaining(self):
        """Return the seconds for which the holder considers its lease valid, or 0 for a decorated function."""
        return 0 if self._lease is None else self._lease.remaining()

    def trusts_lease(self):
        """Tell whether the holder considers its lease valid. A decorated function cannot ask, so it gives False."""
        return self.remaining() > 0

    async def entered(self):
        """Return self once the block runs, or raise what the acquire has raised."""
        await asyncio.wait([self._entered, self.block], timeout=TIMEOUT, return_when=asyncio.FIRST_COMPLETED)
        if self.block.done():
            self.block.result()
        assert self.has_entered, "the lock was not acquired"
        return self

    async def leave(self):
        """End the block, and raise what its exit raises."""
        self.may_leave.set()
        await finished(self.block)
