"""The recipe of docs/recipes/optional-redis.md, alone and under the streaming endpoint of docs/recipes/fastapi.md."""

import asyncio
import sys
import time
import types

import httpx
import pytest
from support import fixtures, pages
from support.fixtures import needs_cancel
from support.waiting import aeventually

import aioredlock_c
from aioredlock_c import Lock, LockLostError, LockNotAcquiredError, sync

pytest.importorskip("fakeredis")
own_server = fixtures.own_server

NO_SERVER = "unix:///no-server"
LOCK_TYPES = {
    "Lock": lambda api, redis: api.Lock(redis, "lock:a", blocking=False),
    "RLock": lambda api, redis: api.RLock(redis, "lock:a", blocking=False),
    "MultiLock": lambda api, redis: api.MultiLock(redis, ["lock:a", "lock:b"], blocking=False),
    "ReadWriteLock": lambda api, redis: api.ReadWriteLock(redis, "lock:a", blocking=False).write,
    "Semaphore": lambda api, redis: api.Semaphore(redis, "lock:a", 1, blocking=False),
}


@pytest.fixture
def without_redis(monkeypatch):
    monkeypatch.delenv("LOCKS_URL", raising=False)
    return pages.imported("clients.py", NO_SERVER)


@pytest.fixture
def with_redis(monkeypatch, own_server):
    monkeypatch.setenv("LOCKS_URL", own_server.url)
    clients = pages.imported("clients.py", NO_SERVER)
    with clients.sync_redis:
        yield clients


@pytest.mark.parametrize("create", LOCK_TYPES.values(), ids=LOCK_TYPES)
def test_tasks_and_threads_exclude_each_other(without_redis, create):
    def in_a_thread():
        with create(sync, without_redis.sync_redis):
            return "entered"

    async def main():
        async with without_redis.redis as redis:
            async with create(aioredlock_c, redis):
                with pytest.raises(LockNotAcquiredError):
                    await asyncio.to_thread(in_a_thread)
            assert await asyncio.to_thread(in_a_thread) == "entered"

    asyncio.run(main())


@pytest.mark.slow
def test_only_a_long_lease_survives_a_blocked_loop(without_redis):
    async def block_the_loop(lease):
        async with Lock(without_redis.redis, "lock:a", lease=lease):
            time.sleep(0.6)

    async def main():
        async with without_redis.redis:
            await block_the_loop(without_redis.LEASE)
            with pytest.raises(LockLostError, match="expired"):
                await block_the_loop(0.5)

    asyncio.run(main())


@pytest.mark.slow
@needs_cancel
@pytest.mark.parametrize("installation", ["with_redis", "without_redis"])
def test_a_stream_excludes_a_second_one_and_stops_after_a_loss(installation, request, monkeypatch):
    redis = request.getfixturevalue(installation).redis
    application = pages.imported("fastapi_lock.py", NO_SERVER)
    application.redis = redis
    monkeypatch.setitem(sys.modules, "fastapi_lock", application)
    streaming = pages.imported("streaming.py", NO_SERVER)
    locks, steps = [], []

    def recorded_lock(*arguments, **options):
        locks.append(Lock(*arguments, **options))
        return locks[-1]

    async def work(seconds):
        steps.append(asyncio.Event())
        if len(steps) == 3:
            await steps[-1].wait()

    streaming.Lock, streaming.asyncio = recorded_lock, types.SimpleNamespace(sleep=work)

    async def main():
        transport = httpx.ASGITransport(streaming.app, raise_app_exceptions=False)
        async with redis, httpx.AsyncClient(transport=transport, base_url="http://test") as http:
            first = asyncio.create_task(http.post("/chats/1"))
            await aeventually(lambda: len(steps) == 3, 60)
            assert (await http.post("/chats/1")).status_code == 409
            await redis.delete("lock:chat:1")
            assert not await locks[0].owned()  # finds the loss before the next renewal would
            steps[-1].set()
            await asyncio.wait([first])
            assert len(steps) == 3 and (await first).text == "chunk 0\nchunk 1\n"

            assert len((await http.post("/chats/1")).text.splitlines()) == 40
            assert not await redis.exists("lock:chat:1")

    asyncio.run(main())
