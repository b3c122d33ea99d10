"""Locks under anyio, whose cancel scopes cancel a task again at every await."""

import asyncio
import threading
from importlib.metadata import version

import pytest
import redis
from support.clients import client_of
from support.fixtures import needs_cancel
from support.waiting import aeventually, iterations

from aioredlock_c import Lock, LockLostError, MultiLock, ReadWriteLock, Redisson, Semaphore, stats, sync

anyio = pytest.importorskip("anyio")

LOCKS = {
    "Lock": Lock,
    "Redisson": lambda client, key: Redisson(client, key, retry_count=None),
    "MultiLock": lambda client, key: MultiLock(client, [key, f"{key}-2"]),
    "writer": lambda client, key: ReadWriteLock(client, key).write,
    "Semaphore": lambda client, key: Semaphore(client, key, 1),
}
each_lock = pytest.mark.parametrize("create", LOCKS.values(), ids=list(LOCKS))


@pytest.fixture
def run_anyio(any_server):
    async def with_client(main):
        async with client_of(any_server) as client:
            with anyio.fail_after(30):
                await main(client)

    return lambda main: anyio.run(with_client, main)


@each_lock
def test_a_cancelled_scope_releases_the_lock(run_anyio, any_server, key, create):
    async def main(client):
        with anyio.CancelScope() as scope:
            async with create(client, key):
                assert any_server.admin().keys(f"*{key}*")
                scope.cancel()
                await anyio.sleep_forever()
        assert scope.cancelled_caught
        await aeventually(lambda: not any_server.admin().keys(f"*{key}*"), 5)  # half of the lease

    run_anyio(main)


@each_lock
def test_a_deadline_ends_the_wait(run_anyio, key, create):
    async def wait(client):
        with anyio.move_on_after(0.05) as scope:
            async with create(client, key):
                pytest.fail("acquired a held lock")
        assert scope.cancelled_caught

    async def main(client):
        async with create(client, key), anyio.create_task_group() as group:
            group.start_soon(wait, client)
        await aeventually(lambda: stats(client)["waiting_now"] == stats(client)["held_now"] == 0)

    run_anyio(main)


async def lose(server, lock):
    server.admin().delete(lock.name)
    await lock.owned()


@needs_cancel
def test_a_loss_cancels_a_task_group_inside_the_block(run_anyio, any_server, key):
    async def main(client):
        with pytest.raises(LockLostError):
            async with Lock(client, key, on_lost="cancel") as lock, anyio.create_task_group() as group:
                group.start_soon(anyio.sleep_forever)
                await lose(any_server, lock)

    run_anyio(main)


@needs_cancel
def test_a_loss_in_a_child_task_fails_its_task_group(run_anyio, any_server, key):
    async def child(client):
        async with Lock(client, key, on_lost="cancel") as lock:
            with anyio.CancelScope(shield=True):  # it shields only against anyio's own cancellation
                await lose(any_server, lock)
                await anyio.sleep(20)
                pytest.fail("not cancelled")

    async def main(client):
        with pytest.RaisesGroup(LockLostError):
            async with anyio.create_task_group() as group:
                group.start_soon(child, client)
                group.start_soon(anyio.sleep_forever)

    run_anyio(main)


@needs_cancel
def test_a_loss_does_not_stop_a_worker_thread(run_anyio, any_server, key):
    """Since anyio 4.17, the cancelled task waits for the thread. Before, it leaves the thread behind."""
    waits_for_thread = tuple(map(int, version("anyio").split(".")[:2])) >= (4, 17)
    interrupted, resume, finished = threading.Event(), threading.Event(), threading.Event()

    def work(lock):
        anyio.from_thread.run(lose, any_server, lock)
        resume.wait(30)
        finished.set()

    async def hold(client):
        async with Lock(client, key, on_lost="cancel") as lock:
            try:
                await anyio.to_thread.run_sync(work, lock)
                await anyio.sleep_forever()
            finally:
                interrupted.set()

    async def main(client):
        holder = asyncio.create_task(hold(client))
        try:
            await aeventually(lambda: holder.cancelling() or interrupted.is_set())
            await iterations(20)
            assert interrupted.is_set() != waits_for_thread
            assert not finished.is_set()
        finally:
            resume.set()
        with pytest.raises(LockLostError):
            await holder
        await aeventually(finished.is_set)

    run_anyio(main)


def test_the_synchronous_lock_works_in_a_worker_thread(any_server, key):
    def work():
        with redis.Redis.from_url(any_server.url) as client, sync.Lock(client, key) as lock:
            return lock.owned()

    assert anyio.run(anyio.to_thread.run_sync, work) is True


@pytest.mark.parametrize(
    "create",
    [*LOCKS.values(), lambda client, key: Lock(client, key, on_lost=print)],
    ids=[*LOCKS, "on_lost"],
)
def test_another_async_framework_gets_a_clear_error(any_server, key, create):
    async def main():
        async with create(redis.asyncio.Redis.from_url(any_server.url), key):
            pass

    with pytest.raises(RuntimeError, match="^no running event loop: .* trio is not supported"):
        main().send(None)  # as trio runs a coroutine
