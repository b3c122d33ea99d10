"""Write one test, as a coroutine, for the asyncio and the synchronous classes."""

import asyncio
import contextlib
import inspect

import redis
import redis.asyncio

import aioredlock_c
import aioredlock_c.sync


async def done(result):
    """Return the result of a call in either form."""
    return await result if inspect.isawaitable(result) else result


class Form:
    def __init__(self, threaded, server):
        self.threaded, self.server = threaded, server
        module = aioredlock_c.sync if threaded else aioredlock_c
        self.Lock, self.Semaphore = module.Lock, module.Semaphore
        self.RLock, self.MultiLock, self.ReadWriteLock = module.RLock, module.MultiLock, module.ReadWriteLock
        self.locked = module.locked
        self.admin = redis.Redis(port=server.port)
        self._clients = []

    def client(self, **options):
        self._clients.append(
            (redis if self.threaded else redis.asyncio).Redis(port=self.server.port, **options)
        )
        return self._clients[-1]

    @contextlib.asynccontextmanager
    async def block(self, lock):
        if self.threaded:
            with lock as entered:
                yield entered
        else:
            async with lock as entered:
                yield entered

    def elsewhere(self, function):
        """Start a call in another thread or task."""
        return asyncio.ensure_future(asyncio.to_thread(function) if self.threaded else self._call(function))

    async def _call(self, function):
        return await done(function())

    def run(self, main):
        async def whole():
            try:
                await asyncio.wait_for(main(self.client()), 60)
            finally:
                for client in self._clients:
                    await done(client.connection_pool.disconnect())

        with self.admin:
            asyncio.run(whole())
