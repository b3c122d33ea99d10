"""Write a test once, as a coroutine, and run it with asyncio locks on each kind of loop and with synchronous locks."""

from __future__ import annotations

import asyncio
import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import redis
import redis.asyncio
from common import TIMEOUT, create

import aioredlock_c
from aioredlock_c import sync

LOOPS = [name for name in ("Proactor", "Selector") if hasattr(asyncio, f"{name}EventLoop")]


class PlatformForm:
    """The API under test. `name` is "sync" or one of LOOPS.

    These tests run on other systems without the main suite's `support` package, so they cannot use its `Form`.
    """

    def __init__(self, name):
        self.is_sync = name == "sync"
        self.api = sync if self.is_sync else aioredlock_c
        self._loop_class = getattr(asyncio, f"{LOOPS[0] if self.is_sync else name}EventLoop")
        self._cleanup = contextlib.AsyncExitStack()

    def run(self, test):
        """Run a coroutine on a new loop. An error that reaches the loop's exception handler fails the test."""

        async def main():
            async with self._cleanup:
                await test

        loop, reported = self._loop_class(), []
        loop.set_exception_handler(lambda _, context: reported.append(context))
        try:
            loop.run_until_complete(main())
        finally:
            loop.run_until_complete(loop.shutdown_asyncgens())
            loop.close()
        assert reported == []

    def client(self, url, **options):
        """Create a client that is closed after the test."""
        if self.is_sync:
            return self._cleanup.enter_context(redis.from_url(url, **options))
        client = redis.asyncio.from_url(url, **options)
        self._cleanup.push_async_callback(client.aclose)
        return client

    async def call(self, function, *arguments):
        """Call a method of a client or of a lock."""
        return await (asyncio.to_thread(function, *arguments) if self.is_sync else function(*arguments))

    @contextlib.asynccontextmanager
    async def hold(self, kind, client, key, **options):
        """Hold a primitive. A synchronous one gets its own thread, which is its owner."""
        lock = create(self.api, kind, client, key, **options)
        if not self.is_sync:
            async with lock as held:
                yield held
            return
        run = asyncio.get_running_loop().run_in_executor
        with ThreadPoolExecutor(1) as thread:
            held = await run(thread, lock.__enter__)
            try:
                yield held
            finally:
                await run(thread, lock.__exit__, None, None, None)

    async def can_acquire(self, kind, client, key, **options):
        """Acquire and release a primitive; by default, without waiting. Return whether that succeeded."""
        try:
            async with self.hold(kind, client, key, **{"blocking_timeout": 0, **options}):
                return True
        except aioredlock_c.LockNotAcquiredError:
            return False

    async def count(self, kind, client, key, times):
        """Do what `common.increment` does, from three tasks or threads."""

        async def work():
            for _ in range(times // 3):
                async with self.hold(kind, client, key):
                    value = await self.call(client.get, f"{key}-count")
                    await self.call(client.set, f"{key}-count", int(value or 0) + 1)

        await asyncio.gather(work(), work(), work())


def block_until(condition):
    """Wait for a state that sends no notification, without running the event loop."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"the condition was not met within {TIMEOUT} s"
        time.sleep(0.01)


async def until(condition):
    """Like `block_until`, while the event loop runs."""
    await asyncio.to_thread(block_until, condition)
