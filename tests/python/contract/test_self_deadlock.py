"""A task or thread waits for its own key only if something else may release it. Otherwise it gets an error."""

import asyncio
import contextlib
import gc
import threading
from dataclasses import replace

import pytest

from aioredlock_c._holds import callers, deadlock, key
from aioredlock_c._primitives.read_write.holds import ReaderHold
from contract.actors import (
    Actor,
    Block,
    as_context_manager,
    ause,
    on_new_actor,
    only_explicit_collections,
    use,
)
from contract.holder import TIMEOUT, finished, in_thread
from contract.scene import for_each, until
from contract.subjects import CLASSES, KINDS, NOT_SEMAPHORES, REENTRANT

pytestmark = pytest.mark.portable

THREADED_MUTEXES = [subject for subject in NOT_SEMAPHORES if subject.threaded]


def conflicting_lock(scene):
    """Return a lock of the subject's client that its holder cannot get."""
    subject = scene.subject
    rival = KINDS["lock"] if subject.kind == "write" else subject.rivals[0]
    return replace(rival, threaded=subject.threaded).create(scene.client, scene.name)


async def start_waiting(scene, actor):
    """Let an actor wait for the subject's lock, and return the future of its block."""
    waiter = actor.start(use if scene.subject.threaded else ause, conflicting_lock(scene))
    await until(lambda: waiter.done() or scene.counts("waiting_now") != (0,))
    await scene.assert_held()
    assert not waiter.done(), waiter
    return waiter


@for_each(CLASSES)
@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("way", Block.GENERATORS)
async def test_a_caller_waits_for_its_suspended_generator(scene, way):
    threaded = scene.subject.threaded
    actor, block = Actor(threaded), Block(way, scene.lock(), threaded)
    await actor.run(*block.enter)
    waiter = await start_waiting(scene, actor)
    await on_new_actor(threaded, *block.end)
    await finished(waiter)
    await actor.end()


@for_each(THREADED_MUTEXES)
async def test_a_thread_waits_for_its_generator_that_is_being_collected(scene):
    """Starlette leaves the generator of a response to the collector when the client disconnects."""
    actor, is_closing, may_close = Actor(True), threading.Event(), threading.Event()

    def stream():
        with scene.lock():
            use(
                scene.subject.create(scene.client, f"{scene.name}-nested")
            )  # records the generator as running
            try:
                yield
            finally:
                is_closing.set()
                may_close.wait(TIMEOUT)

    with only_explicit_collections():  # the clean-up blocks the thread that collects
        cycle = [stream()]
        cycle.append(cycle)
        await actor.run(next, cycle[0])
        await actor.run(int)  # the actor has now dropped the job that refers to the generator
        del cycle
        collection = in_thread(gc.collect, 0)
        await until(is_closing.is_set)
        waiter = await start_waiting(scene, actor)
    may_close.set()
    await finished(asyncio.gather(collection, waiter))
    await actor.end()


@for_each([subject for subject in REENTRANT if not subject.threaded])
@pytest.mark.parametrize("same_kind", [True, False])
async def test_a_task_waits_for_its_collected_generator_that_has_re_entered(scene, same_kind):
    with only_explicit_collections():
        async with scene.lock():
            cycle = [Block("generator", scene.lock(), False)]
            cycle.append(cycle)
            await cycle[0].resume(None)
        del cycle
        gc.collect(0)
    await ause(scene.lock() if same_kind else conflicting_lock(scene))


@for_each(THREADED_MUTEXES)
async def test_the_collector_may_close_a_generator_just_before_the_check_for_a_deadlock(scene, monkeypatch):
    actor, block = Actor(True), Block("generator", scene.lock(), True)
    generator = block.resume.__self__

    def close_and_check(*arguments, **options):
        generator.close()
        deadlock.check_self_wait(*arguments, **options)

    await actor.run(*block.enter)
    monkeypatch.setattr(key, "check_self_wait", close_and_check)
    await actor.run(use, conflicting_lock(scene))
    await actor.end()


@for_each(THREADED_MUTEXES)
async def test_a_thread_waits_for_the_block_of_a_former_thread_with_the_same_id(scene, monkeypatch):
    monkeypatch.setattr(callers, "ThreadId", lambda _: 1)
    former, block = Actor(True), Block("stack", scene.lock(), True)
    await former.run(*block.enter)
    with pytest.raises(
        RuntimeError, match="deadlock"
    ) as kept:  # its traceback keeps the thread's state alive
        await former.run(use, conflicting_lock(scene))
    await former.end()
    successor = Actor(True)
    waiter = await start_waiting(scene, successor)
    await on_new_actor(True, *block.end)
    await finished(waiter)
    await successor.end()
    del kept


@for_each([subject for subject in CLASSES if not subject.threaded])
async def test_break_out_of_an_async_generator(scene, caplog):
    async def rows():
        async with scene.lock():
            yield 1
            yield 2

    async def pages():  # a consumer that is a generator itself
        async for _ in rows():
            break
        async with conflicting_lock(scene):
            yield

    async for _ in rows():
        break
    await ause(conflicting_lock(scene))
    assert [page async for page in pages()] == [None]
    assert "waiting for it again" not in caplog.text


@for_each([subject for subject in CLASSES if subject.kind == "read"])
async def test_a_writer_waits_for_its_read_lock_that_is_being_released_elsewhere(scene, monkeypatch):
    threaded, is_releasing, has_checked = scene.subject.threaded, threading.Event(), threading.Event()

    async def delay_release(hold):
        is_releasing.set()
        await until(has_checked.is_set)

    def check(*arguments, **options):
        has_checked.set()
        deadlock.check_self_wait(*arguments, **options)

    monkeypatch.setattr(ReaderHold, "_check_membership", delay_release)
    monkeypatch.setattr(key, "check_self_wait", check)
    actor, block = Actor(threaded), Block("stack", scene.lock(), threaded)
    await actor.run(*block.enter)
    release = asyncio.ensure_future(on_new_actor(threaded, *block.end))
    await until(is_releasing.is_set)
    await actor.run(use if threaded else ause, conflicting_lock(scene))
    await release
    await actor.end()


@for_each(NOT_SEMAPHORES)
async def test_a_long_wait_for_a_suspended_generator_is_logged(scene, caplog, monkeypatch):
    monkeypatch.setattr(deadlock, "GENERATOR_DELAY", 0)
    threaded = scene.subject.threaded
    actor, block = Actor(threaded), Block("generator", scene.lock(), threaded)
    await actor.run(*block.enter)
    waiter = actor.start(use if threaded else ause, conflicting_lock(scene))
    await until(lambda: "A suspended generator has the lock" in caplog.text)
    await on_new_actor(threaded, *block.end)
    await finished(waiter)
    await actor.end()


def self_deadlocks(first, second):
    """Call `second()` while the caller holds `first()`, once for each way to enter a block."""

    def enter(manager):
        return manager.__enter__()

    def fill(stack, manager):
        stack.enter_context(manager)

    def inside_generator():
        with first() as handle:
            yield handle and second()

    @contextlib.contextmanager
    def delegating():
        yield from inside_helper()

    def inside_helper():
        with first():
            yield

    for wrap in (lambda lock: lock), (lambda lock: as_context_manager(lock, True)):
        with wrap(first()):
            second()
        with contextlib.ExitStack() as stack:
            fill(stack, wrap(first()))
            second()
        with contextlib.ExitStack() as stack:
            tuple(stack.enter_context(wrap(first())) for _ in range(1))
            second()
        enter(manager := wrap(first()))
        second()
        manager.__exit__(None, None, None)
    list(inside_generator())
    with delegating():
        second()


async def async_self_deadlocks(first, second):
    async def enter(manager):
        return await manager.__aenter__()

    async def fill(stack, manager):
        await stack.enter_async_context(manager)

    async def inside_generator():
        async with first():
            yield await second()

    for wrap in (lambda lock: lock), (lambda lock: as_context_manager(lock, False)):
        async with wrap(first()):
            await second()
        async with contextlib.AsyncExitStack() as stack:
            await fill(stack, wrap(first()))
            await second()
        await enter(manager := wrap(first()))
        await second()
        await manager.__aexit__(None, None, None)
    async for _ in inside_generator():
        pass


@for_each(NOT_SEMAPHORES)
async def test_a_real_self_deadlock_raises(scene):
    def second():
        with pytest.raises(RuntimeError, match="deadlock"):
            use(as_context_manager(conflicting_lock(scene), True))

    async def async_second():
        with pytest.raises(RuntimeError, match="deadlock"):
            await ause(as_context_manager(conflicting_lock(scene), False))

    if scene.subject.threaded:
        await on_new_actor(True, self_deadlocks, scene.lock, second)
    else:
        await on_new_actor(False, async_self_deadlocks, scene.lock, async_second)


@for_each([subject for subject in CLASSES if subject.kind == "read"])
async def test_an_upgrade_raises_if_a_generator_is_not_the_only_reader(scene):
    threaded, lock = scene.subject.threaded, scene.lock()
    actor, outer, inner = Actor(threaded), Block("generator", lock, threaded), Block("stack", lock, threaded)
    for block in outer, inner:
        await actor.run(*block.enter)
    with pytest.raises(RuntimeError, match="upgrade"):
        await actor.run(conflicting_lock(scene).acquire)
    for block in outer, inner:
        await actor.run(*block.end)
    await actor.end()


@for_each(THREADED_MUTEXES)
async def test_a_synchronous_lock_that_would_block_its_event_loop_for_ever_raises(scene):
    async def handler(lock):
        with as_context_manager(lock, True):
            await asyncio.sleep(0)

    async def main():
        await asyncio.gather(handler(scene.lock()), handler(conflicting_lock(scene)))

    with pytest.raises(RuntimeError, match="deadlock"):
        await on_new_actor(True, asyncio.run, main())


@for_each([subject for subject in CLASSES if subject.kind == "read"])
async def test_an_upgrade_behind_a_generator_keeps_no_reader_out(scene):
    threaded = scene.subject.threaded
    actor, block = Actor(threaded), Block("generator", scene.lock(), threaded)
    await actor.run(*block.enter)
    writer = actor.start(use if threaded else ause, conflicting_lock(scene))
    await until(lambda: scene.counts("waiting_now") != (0,))
    for _ in range(3):
        await scene.rival(KINDS["read"], blocking_timeout=0).leave()
    await on_new_actor(threaded, *block.end)
    await finished(writer)
    await actor.end()


@for_each([subject for subject in CLASSES if subject.kind == "read"])
async def test_an_upgrade_through_a_second_client_is_told_to_release_the_read_lock(scene):
    threaded = scene.subject.threaded
    actor, block = Actor(threaded), Block("stack", scene.lock(), threaded)
    await actor.run(*block.enter)
    writer = replace(KINDS["write"], threaded=threaded).create(scene.new_client(), scene.name)
    with pytest.raises(RuntimeError, match="release the read lock first") as raised:
        await actor.run(writer.acquire)
    assert "RLock" not in str(raised.value)
    await actor.run(*block.end)
    await actor.end()


@for_each([subject for subject in CLASSES if subject.kind == "write"])
async def test_a_writer_that_reads_through_a_second_client_is_told_to_use_the_first(scene):
    threaded = scene.subject.threaded
    actor, block = Actor(threaded), Block("stack", scene.lock(), threaded)
    await actor.run(*block.enter)
    reader = replace(KINDS["read"], threaded=threaded).create(scene.new_client(), scene.name)
    with pytest.raises(RuntimeError, match="ReadWriteLock with the same client"):
        await actor.run(reader.acquire)
    await actor.run(*block.end)
    await actor.end()
