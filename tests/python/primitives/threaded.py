"""The synchronous API behind the interface of the asyncio one. Processes of earlier releases import this too."""

import asyncio
import functools
from concurrent.futures import ThreadPoolExecutor

import redis

import aioredlock_c.sync

WAIT_TIMEOUT = 60  # seconds; a thread cannot be cancelled, and must not outlive a failed test for long


async def call_in(thread, function, **options):
    return await asyncio.wrap_future(thread.submit(function, **options))


class Threaded:
    """A lock or a hold. Each acquire has a thread of its own, which makes all calls until the release."""

    def __init__(self, target, thread=None):
        self._target, self._thread = target, thread

    name = property(lambda self: self._target.name)
    read = property(lambda self: Threaded(self._target.read))
    write = property(lambda self: Threaded(self._target.write))

    async def acquire(self, **options):
        thread = ThreadPoolExecutor(1)
        result = await call_in(thread, self._target.acquire, **options or {"blocking_timeout": WAIT_TIMEOUT})
        if result is True:
            self._thread = thread
        return result if result in (True, False, None) else Threaded(result, thread)

    async def fence(self):
        return await call_in(self._thread, self._target.fence)

    async def release(self):
        await call_in(self._thread, self._target.release)

    async def __aenter__(self):
        self._thread = ThreadPoolExecutor(1)
        return Threaded(await call_in(self._thread, self._target.__enter__), self._thread)

    async def __aexit__(self, *error):
        await call_in(self._thread, functools.partial(self._target.__exit__, *error))


class ThreadedApi:
    """Replaces the package in a test. It ignores each caller's asyncio client, and uses a synchronous one."""

    def __init__(self, port):
        self.client = redis.Redis(host="127.0.0.1", port=port)

    def __getattr__(self, name):
        lock_type = getattr(aioredlock_c.sync, name)
        return lambda _, *arguments: Threaded(lock_type(self.client, *arguments))

    def stats(self, _):
        return aioredlock_c.stats(self.client)

    def locked(self, _, name, **options):
        def decorate(function):
            @aioredlock_c.sync.locked(self.client, name, **options)
            def call(loop):
                return asyncio.run_coroutine_threadsafe(function(), loop).result()

            return lambda: asyncio.to_thread(call, asyncio.get_running_loop())

        return decorate
