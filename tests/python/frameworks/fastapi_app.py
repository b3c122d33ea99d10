"""The application of test_fastapi.py. Run it with a server's port, the lock's name and a listening socket."""

import asyncio
import collections
import contextlib
import gc
import logging
import sys
import threading
import time

import anyio._backends._asyncio
import redis
import redis.asyncio
import uvicorn
from fastapi import Depends, FastAPI
from fastapi.responses import StreamingResponse

import aioredlock_c
from aioredlock_c import sync

PORT, NAME, SOCKET = int(sys.argv[1]), sys.argv[2], int(sys.argv[3])
client, async_client = redis.Redis(port=PORT), redis.asyncio.Redis(port=PORT)
anyio._backends._asyncio.WorkerThread.MAX_IDLE_TIME = 0.005  # the pool retires its threads during requests

app = FastAPI()
mutex, inside, most, problems = threading.Lock(), collections.Counter(), collections.Counter(), []


@contextlib.contextmanager
def counted(kind):
    """Count the requests in the critical section, and check at its end that as many keys still exist."""
    with mutex:
        inside[kind] += 1
        most[kind] = max(most[kind], inside[kind])
    try:
        yield
    finally:
        with mutex:
            if client.exists(NAME, f"{NAME}:permit-1", f"{NAME}:permit-2") < inside[kind]:
                problems.append("a running request's key was released")
            inside[kind] -= 1


def chunks(count):
    for _ in range(count):
        time.sleep(0.005)
        yield "chunk\n"


async def async_chunks(count):
    for _ in range(count):
        await asyncio.sleep(0.005)
        yield "chunk\n"


def add_routes(kind, new_lock, new_async_lock):
    def dependency():
        with new_lock(), counted(kind):
            yield

    async def async_dependency():
        async with new_async_lock():
            with counted(kind):
                yield

    for form, function in ("def", dependency), ("async", async_dependency):

        @app.get(f"/{kind}/{form}/def", dependencies=[Depends(function)])
        def endpoint(count: int):
            return "".join(chunks(count))

        @app.get(f"/{kind}/{form}/async", dependencies=[Depends(function)])
        async def async_endpoint(count: int):
            return "".join([chunk async for chunk in async_chunks(count)])

        @app.get(f"/{kind}/{form}/stream", dependencies=[Depends(function)])
        def stream(count: int):
            return StreamingResponse(chunks(count))

    @app.get(f"/{kind}/def/generator")
    def generator(count: int):
        def body():
            with new_lock() as held, counted(kind):
                for chunk in chunks(count):
                    held.ensure_held()
                    yield chunk

        return StreamingResponse(body())

    @app.get(f"/{kind}/async/generator")
    async def async_generator(count: int):
        async def body():
            async with new_async_lock() as held:
                with counted(kind):
                    async for chunk in async_chunks(count):
                        held.ensure_held()
                        yield chunk

        return StreamingResponse(body())


shared_lock, shared_async_lock = sync.Lock(client, NAME), aioredlock_c.Lock(async_client, NAME)
semaphore, async_semaphore = sync.Semaphore(client, NAME, 2), aioredlock_c.Semaphore(async_client, NAME, 2)
add_routes("lock", lambda: sync.Lock(client, NAME), lambda: aioredlock_c.Lock(async_client, NAME))
add_routes("shared", lambda: shared_lock, lambda: shared_async_lock)
add_routes("semaphore", lambda: semaphore, lambda: async_semaphore)


@app.get("/report")
async def report():
    return {"most": most, "inside": inside.total(), "problems": problems}


@app.get("/collect")
async def collect():
    gc.collect()


class Problems(logging.Handler):
    def emit(self, record):
        if "A suspended generator has the lock" not in record.getMessage():  # on a slow machine
            problems.append(self.format(record))


logging.getLogger().addHandler(Problems(logging.WARNING))
sys.unraisablehook = lambda event: problems.append(repr(event.exc_value))
gc.freeze()
uvicorn.run(app, fd=SOCKET, log_config=None)
