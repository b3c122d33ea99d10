"""Whatever an internal task raises, each caller gets an error or its timeout, and the next acquire starts afresh."""

import asyncio
import contextlib
import inspect
import sys

import pytest
import redis
from support.waiting import iterations

from aioredlock_c import LockNotAcquiredError, Relay, aclose
from aioredlock_c._primitives.read_write.reader_set import ReaderSet
from aioredlock_c._primitives.semaphore.broker import Broker
from aioredlock_c._primitives.semaphore.claims import Claims
from aioredlock_c._primitives.semaphore.search import Search
from aioredlock_c._session.connector import Connector
from aioredlock_c._session.scripts import Scripts
from aioredlock_c._transport.direct import DirectRoute
from aioredlock_c._transport.relay import RelayRoute
from contract.holder import TIMEOUT, finished, in_thread
from contract.scene import Scene, concurrently, for_all_of, for_each, until, with_scenes
from contract.subjects import CLASSES, SELECTED, TASKS

CALLERS = 4
LARGE_SEMAPHORES = [subject for subject in SELECTED if subject.kind == "large_semaphore"]
READERS = [subject for subject in SELECTED if subject.kind == "read"]


class InjectedError(Exception):
    pass


class Interruption(BaseException):
    """Like the timeout of gevent, it passes through `except Exception`."""


def reaches_callers_as(error):
    return error if issubclass(error, Exception) else RuntimeError


@contextlib.contextmanager
def failing(owner, name, error):
    """Make a method raise. Yield the list of its errors, which keeps them alive, as a log handler may."""
    raised = []

    def fail(*_, **__):
        raised.append(error("injected"))
        raise raised[-1]

    async def fail_later(*_, **__):
        fail()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, fail_later if inspect.iscoroutinefunction(getattr(owner, name)) else fail)
        yield raised


async def errors_of(blocks):
    _, pending = await asyncio.wait(blocks, timeout=TIMEOUT)
    assert not pending, "some callers still wait"
    return {type(block.exception()) for block in blocks}


async def assert_rests(raised, sessions=1):
    """Check that the failing code does not run again in every iteration of the loop."""
    before = len(raised)
    await iterations(200)
    assert len(raised) - before < 50 * sessions


def run_scene(subject, store, check, **options):
    async def main():
        async with Scene(subject, store, **options) as scene:
            await check(scene)

    asyncio.run(main())


@pytest.mark.parametrize("error", [InjectedError, Interruption, asyncio.CancelledError])
@pytest.mark.parametrize(
    ("owner", "name"),
    [(Broker, "_send_update"), (Broker, "_on_reply"), (Search, "_start"), (Claims, "acquired")],
)
@pytest.mark.parametrize("subject", LARGE_SEMAPHORES, ids=str)
def test_the_broker_of_a_semaphore(store, subject, owner, name, error):
    """Non-blocking callers guess no permit. So each of them needs the broker's task, and then its search."""
    if error is asyncio.CancelledError and sys.version_info < (3, 11):
        pytest.skip("before Python 3.11, a task cannot tell whether it was cancelled from outside")

    async def check(scene):
        await scene.lock_once()
        with failing(owner, name, error) as raised:
            assert await errors_of(scene.crowd(CALLERS, blocking_timeout=0)) == {reaches_callers_as(error)}
            await assert_rests(raised)
        await scene.assert_clean()
        holders = [await scene.holder().entered() for _ in range(subject.limit)]
        for holder in holders:
            await holder.leave()

    run_scene(subject, store, check, spare_permits=False)


@pytest.mark.parametrize(("owner", "name"), [(Broker, "_on_tick"), (Search, "_start")])
@pytest.mark.parametrize("subject", LARGE_SEMAPHORES, ids=str)
def test_a_callback_of_the_broker_while_a_caller_waits_without_limit(store, subject, owner, name):
    """The second method handles an offer that the server has pushed."""

    async def check(scene):
        rival = await scene.rival().entered()
        # Until the board knows the rival's permit, a waiter queues for that key, and gets it without an offer.
        await until(lambda: scene.count_claims() == subject.limit)
        waiter = scene.holder()
        await scene.queued(waiter)
        with failing(owner, name, InjectedError):
            if owner is Search:
                await rival.leave()
            assert await errors_of([waiter.block]) == {InjectedError}
        await rival.leave()
        await scene.lock_once()

    run_scene(subject, store, check)


@for_all_of(LARGE_SEMAPHORES[:1], spare_permits=False)
async def test_a_release_does_not_wait_for_a_broker_that_has_failed(scene, monkeypatch):
    async def fail_once_awaited(broker):
        await until(lambda: broker._flushes)
        raise InjectedError

    holder = await scene.holder(blocking_timeout=0).entered()
    with monkeypatch.context() as patch:
        patch.setattr(
            Broker.flush, "__defaults__", (2 * TIMEOUT,)
        )  # a busy connection prolongs that wait too
        patch.setattr(Broker, "_send_update", fail_once_awaited)
        await holder.leave()
    await scene.assert_clean()


@pytest.mark.parametrize(
    ("owner", "name", "error"),
    [
        (Scripts, "run", InjectedError),
        (Scripts, "run", Interruption),
        (ReaderSet, "_finish", InjectedError),
        (ReaderSet, "_send_queue", InjectedError),
    ],
)
@pytest.mark.parametrize("subject", READERS, ids=str)
def test_the_task_of_the_readers(store, subject, owner, name, error):
    async def check(scene):
        with failing(owner, name, error) as raised:
            assert await errors_of(scene.crowd(CALLERS)) == {reaches_callers_as(error)}
            await assert_rests(raised)
        await scene.lock_once()
        await scene.rival().leave()  # a writer removes the readers that could not leave the set

    run_scene(subject, store, check)


@for_each()
async def test_an_attempt_to_connect(scene):
    with failing(DirectRoute, "connect", InjectedError):
        assert await errors_of(scene.crowd(CALLERS)) == {InjectedError}
    await scene.lock_once()


@pytest.mark.slow
@pytest.mark.parametrize(("owner", "error"), [(Connector, InjectedError), (DirectRoute, Interruption)])
@with_scenes(SELECTED)
async def test_the_task_that_connects(scenes, owner, error):
    """As with a silent server, a short wait may last until the first attempt to connect has timed out."""
    with failing(owner, "connect", error) as raised:
        blocks = [block for scene in scenes for block in scene.crowd(CALLERS, blocking_timeout=0.05)]
        assert await errors_of(blocks) <= {InjectedError, redis.ConnectionError, LockNotAcquiredError}
        await assert_rests(raised, sessions=len(scenes))
    await concurrently(Scene.lock_once, scenes)


@pytest.mark.parametrize("error", [InjectedError, Interruption, asyncio.CancelledError])
@for_all_of(TASKS, spare_permits=False)
async def test_the_function_of_a_relay(scene, error, monkeypatch):
    """It passes the probe, and then fails every command of a lock. A reader's key is set, but its script fails."""
    monkeypatch.setattr(RelayRoute, "reply_timeout", 2 * TIMEOUT)
    client, raised, is_failing = scene.client, [], True

    async def execute(*command):
        is_spared = scene.subject.kind == "read" and "ENTER" not in command
        if is_failing and scene.name in str(command) and not is_spared:
            raised.append(error("injected"))
            raise raised[-1]
        return await client.execute_command(*command)

    scene.client = Relay(execute)
    errors = await errors_of(scene.crowd(CALLERS, blocking_timeout=0.05))
    assert errors <= {InjectedError, RuntimeError, redis.ConnectionError, LockNotAcquiredError}
    await assert_rests(raised)
    is_failing = False
    await scene.lock_once()
    await scene.rival().leave()
    await aclose(scene.client)


@pytest.mark.parametrize("error", [InjectedError, Interruption])
@pytest.mark.parametrize("subject", CLASSES, ids=str)
def test_a_query(store, subject, error):
    """More queries fail than the pool has places for them."""

    async def check(scene):
        scene.client = scene.new_client(max_connections=4)
        lock = scene.lock()

        async def ask():
            return await (in_thread(lock.locked) if subject.threaded else lock.locked())

        with failing(type(scene.client.connection_pool), "get_connection", error):
            for _ in range(2):
                with pytest.raises(error):
                    await finished(asyncio.ensure_future(ask()))
        assert await ask() is False

    run_scene(subject, store, check)
