"""Run one test, written as a coroutine, with the synchronous or the asyncio classes."""

import asyncio
import functools
import inspect
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing

import pytest
import redis
import redis.asyncio
import redis.asyncio.lock
import redis.lock
from support.clients import close_client

import aioredlock_c
import aioredlock_c.sync


async def done(result):
    """Return the result of a call in either form."""
    return await result if inspect.isawaitable(result) else result


def in_form(test):
    """Turn an `async def` test with a `form` argument into a plain one."""

    @functools.wraps(test)
    def run(**fixtures):
        fixtures["form"].run(test(**fixtures))

    return run


class Form:
    def __init__(self, server):
        self.server, self.clients = server, []

    def client(self, **options):
        """Create a client that is closed after the test."""
        client = self.client_class(**{"host": self.server.host, "port": self.server.port, **options})
        self.clients.append(client)
        return client


class SyncForm(Form):
    ours, theirs, client_class = aioredlock_c.sync.Lock, redis.lock.Lock, redis.Redis

    def run(self, coroutine):
        try:
            coroutine.send(None)
        except StopIteration as stop:
            return stop.value
        raise AssertionError("the synchronous form must not suspend")

    def enter(self, lock):
        return lock.__enter__()

    def exit(self, lock, error=None):
        return lock.__exit__(error and type(error), error, None)

    def close(self):
        for client in self.clients:
            client.close()


class AsyncForm(Form):
    """Runs all coroutines in one task, which owns the holds. Its loop keeps running between them."""

    ours, theirs, client_class = aioredlock_c.Lock, redis.asyncio.lock.Lock, redis.asyncio.Redis

    def __init__(self, server):
        super().__init__(server)
        self._jobs, self._task, self._thread = asyncio.Queue(), Future(), ThreadPoolExecutor(1)
        self._thread.submit(asyncio.run, self._serve())
        self._call_soon = self._task.result().get_loop().call_soon_threadsafe

    async def _serve(self):
        self._task.set_result(asyncio.current_task())
        try:
            while True:
                coroutine, result = await self._jobs.get()
                try:
                    result.set_result(await coroutine)
                except (Exception, pytest.fail.Exception) as error:
                    result.set_exception(error)
        finally:
            for client in self.clients:
                await close_client(client)

    def run(self, coroutine):
        result = Future()
        self._call_soon(self._jobs.put_nowait, (coroutine, result))
        return result.result(timeout=120)

    def enter(self, lock):
        return lock.__aenter__()

    def exit(self, lock, error=None):
        return lock.__aexit__(error and type(error), error, None)

    def close(self):
        self._call_soon(self._task.result().cancel)
        self._thread.shutdown()


@pytest.fixture(name="form", params=[SyncForm, AsyncForm], ids=["sync", "asyncio"])
def form_fixture(request, any_server):
    with closing(request.param(any_server)) as form:
        yield form
