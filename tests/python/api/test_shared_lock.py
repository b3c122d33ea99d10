"""Callers that share one Lock object: after a loss, the former holder never acts for its successor."""

import asyncio
import contextlib
import gc
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from contract.actors import Actor, Block, as_context_manager, on_new_actor
from support.exclusion import assert_exclusive
from support.forms import done
from support.waiting import eventually

from aioredlock_c import Lock, LockError, LockLostError, stats, sync
from aioredlock_c._api.ownership import MAX_LEFT_BEHIND
from aioredlock_c._holds.key import KeyHold

pytestmark = pytest.mark.portable


@pytest.fixture
def client(any_server):
    with redis.Redis(port=any_server.port) as client:
        yield client


@contextlib.asynccontextmanager
async def successor(lock):
    """Take the lock away from its holder, for another task."""
    entered, may_leave = asyncio.Event(), asyncio.Event()

    async def hold():
        async with lock:
            entered.set()
            await may_leave.wait()

    await lock.redis.delete(lock.name)
    assert not await lock.owned()
    task = asyncio.create_task(hold())
    await entered.wait()
    try:
        yield
        assert_exclusive(await lock.redis.exists(lock.name))
    finally:
        may_leave.set()
        await task


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("on_lost", [None, lambda lock, error: None], ids=["in C", "in Python"])
def test_children_act_for_the_task_that_started_them(run, any_server, key, on_lost):
    async def main(client):
        async def child_with_a_lock_of_its_own():
            async with Lock(client, f"{key}-other"):
                await asyncio.to_thread(lock.ensure_held)

        lock = Lock(client, key, on_lost=on_lost)
        await lock.acquire()
        async with successor(lock):
            for call in (
                lambda: asyncio.to_thread(lock.ensure_held),
                lambda: asyncio.gather(lock.fence()),
                lambda: asyncio.wait_for(lock.extend(5), 30),
                lambda: asyncio.create_task(child_with_a_lock_of_its_own()),
                lambda: asyncio.shield(lock.release()),
            ):
                with pytest.raises(LockLostError):
                    await call()
            assert not await lock.owned()  # clean-up code that tries again
            with pytest.raises(LockError):
                await lock.release()

    run(main, any_server)


@pytest.mark.mutual_exclusion
def test_a_background_task_acts_for_a_parent_that_has_ended(run, any_server, key):
    async def main(client):
        lock, may_finish = Lock(client, key), asyncio.Event()

        async def background():
            await may_finish.wait()
            await lock.release()

        async def request():
            await lock.acquire()
            return asyncio.create_task(background())

        task = await asyncio.create_task(request())
        gc.collect(0)
        async with successor(lock):
            may_finish.set()
            with pytest.raises(LockLostError):
                await task

    run(main, any_server)


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("subclass", [False, True])
def test_a_block_that_has_released_spares_its_successor(form, key, subclass):
    class Own(form.Lock):
        def release(self):
            return super().release()

    async def main(client):
        lock = (Own if subclass else form.Lock)(client, key, thread_local=False)
        with pytest.raises(LockError):
            async with form.block(lock):
                await done(lock.release())
                assert await form.elsewhere(lock.acquire)
        assert_exclusive(await done(lock.owned()))
        await done(lock.release())

    form.run(main)


@pytest.mark.parametrize("thread_local", [True, False])
def test_a_block_ends_the_hold_that_it_has_acquired_again(form, key, thread_local):
    async def main(client):
        async with form.block(form.Lock(client, key, thread_local=thread_local)) as lock:
            for _ in range(2):
                await done(lock.release())
                assert await done(lock.acquire())
        assert not form.admin.exists(key)

    form.run(main)


def test_entries_without_an_exit_do_not_accumulate(form, key):
    async def main(client):
        lock = form.Lock(client, key)
        for _ in range(3 * MAX_LEFT_BEHIND):
            await done(lock.__enter__() if form.threaded else lock.__aenter__())
            await done(lock.release())
        holds = [each for each in gc.get_objects() if type(each) is KeyHold and each.name == key]
        assert len(holds) <= MAX_LEFT_BEHIND + 2

    form.run(main)


def test_an_overridden_release_sees_the_token_on_any_thread(client, key):
    tokens = []

    class Own(sync.Lock):
        def release(self):
            tokens.append(self.local.token)
            super().release()

    def dependency():
        with lock:
            yield lock.local.token

    lock, generator = Own(client, key), dependency()
    token = next(generator)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(list, generator).result()
    assert tokens == [token] and lock.local.token is None and not lock.locked()


def test_a_thread_that_gets_the_id_of_an_ended_one_waits(client, key):
    def use():
        with sync.Lock(client, key):
            pass

    for _ in range(5):
        stack = contextlib.ExitStack()
        first = threading.Thread(target=stack.enter_context, args=[sync.Lock(client, key)])
        first.start()
        first.join()
        with ThreadPoolExecutor(1) as pool, stack:
            waiter = pool.submit(use)
            eventually(lambda waiter=waiter: waiter.done() or stats(client)["waiting_now"])
        waiter.result()


@pytest.mark.mutual_exclusion
def test_a_manual_exit_from_an_unrelated_task_ends_the_lost_block(run, any_server, key):
    async def main(client):
        lock = Lock(client, key)
        await lock.__aenter__()
        async with successor(lock):
            with pytest.raises(LockLostError):
                await on_new_actor(False, lock.__aexit__, None, None, None)

    run(main, any_server)


@pytest.mark.parametrize("same_caller", [True, False])
def test_a_fixture_ends_the_hold_that_its_test_has_acquired_again(form, key, same_caller):
    async def main(client):
        lock, test = form.Lock(client, key, thread_local=same_caller), Actor(form.threaded)
        block = Block("generator", lock, form.threaded)
        await (test.run(*block.enter) if same_caller else on_new_actor(form.threaded, *block.enter))
        await test.run(lock.release)
        assert await test.run(lock.acquire)
        await test.run(*block.end)
        assert not form.admin.exists(key)
        await test.end()

    form.run(main)


def test_an_exit_that_only_calls_release_accumulates_no_holds(form, key):
    class Own(form.Lock):
        def __exit__(self, *arguments):
            self.release()

        async def __aexit__(self, *arguments):
            await self.release()

    async def main(client):
        lock = Own(client, key, thread_local=False)
        for _ in range(3 * MAX_LEFT_BEHIND):
            async with form.block(as_context_manager(lock, form.threaded)):
                pass
        holds = [each for each in gc.get_objects() if type(each) is KeyHold and each.name == key]
        assert len(holds) <= MAX_LEFT_BEHIND + 2
        if form.threaded:
            assert await form.elsewhere(lock.acquire) and lock.owned()
            lock.release()

    form.run(main)
