"""Write one test, as a coroutine, for the asyncio and the synchronous classes."""

import asyncio
import contextlib
import functools
import inspect

import redis
import redis.asyncio
import redis.asyncio.lock
import redis.lock

import aioredlock_c
import aioredlock_c.sync


async def done(result):
    """Return the result of a call in either form."""
    return await result if inspect.isawaitable(result) else result


def in_form(test):
    """Turn an `async def` test with a `form` argument into a plain one."""

    @functools.wraps(test)
    def run(**fixtures):
        fixtures["form"].run(lambda _: test(**fixtures))

    return run


class Form:
    """The asyncio classes or, if `threaded`, the synchronous ones, with clients of one server."""

    def __init__(self, threaded, server):
        self.threaded, self.server = threaded, server
        module = aioredlock_c.sync if threaded else aioredlock_c
        self.Lock, self.Semaphore = module.Lock, module.Semaphore
        self.RLock, self.MultiLock, self.ReadWriteLock = module.RLock, module.MultiLock, module.ReadWriteLock
        self.locked = module.locked
        self.RedisPyLock = redis.lock.Lock if threaded else redis.asyncio.lock.Lock
        self.admin = redis.Redis(port=server.port)
        self._clients = []

    def function(self, function):
        """Return a function that this form of `locked` can decorate, and that calls `function`."""

        @functools.wraps(function)
        async def coroutine(*args, **kwargs):
            return await done(function(*args, **kwargs))

        return function if self.threaded else coroutine

    def client(self, **options):
        """Create a client that is disconnected at the end of `run`."""
        library = redis if self.threaded else redis.asyncio
        self._clients.append(library.Redis(**{"port": self.server.port, **options}))
        return self._clients[-1]

    @contextlib.asynccontextmanager
    async def block(self, lock):
        if self.threaded:
            with lock as entered:
                yield entered
        else:
            async with lock as entered:
                yield entered

    def enter(self, lock):
        """Begin a `with` block that `exit` ends. Pass the result of either to `done`."""
        return lock.__enter__() if self.threaded else lock.__aenter__()

    def exit(self, lock, error=None):
        end = lock.__exit__ if self.threaded else lock.__aexit__
        return end(error and type(error), error, None)

    def elsewhere(self, function):
        """Start a call in another thread or task."""
        return asyncio.ensure_future(asyncio.to_thread(function) if self.threaded else self._call(function))

    async def _call(self, function):
        return await done(function())

    def run(self, main, timeout=60):
        """Run `main(client)` on a new event loop."""

        async def whole():
            try:
                await asyncio.wait_for(main(self.client()), timeout)
            finally:
                for client in self._clients:
                    await done(client.connection_pool.disconnect())

        with self.admin:
            asyncio.run(whole())
