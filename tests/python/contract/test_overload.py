"""A blocked or slow event loop, and a burst of callers. None of them is an outage, so a free lock is acquired."""

import asyncio
import contextlib
import threading
import time

import pytest

from aioredlock_c._io_thread.thread import io_thread
from contract.holder import TIMEOUT, finished, in_thread, start_block
from contract.scene import all_finished, concurrently, for_all_of, until, with_scenes
from contract.stepping import on_both_loops
from contract.subjects import AT_EACH_LIMIT

pytestmark = pytest.mark.slow

LIMIT = 1  # seconds: the timeout that each test exceeds
STALL = 1.2 * LIMIT

# The options of the client and of the lock.
each_timeout = pytest.mark.parametrize(
    "options",
    [
        ({"socket_timeout": 60}, {"blocking_timeout": LIMIT}),
        ({"socket_timeout": LIMIT}, {"blocking_timeout": 0}),
    ],
    ids=["blocking_timeout", "socket_timeout"],
)


async def stall(proxies, gap=None):
    """Block both loops while the server replies to the paused commands; and again `gap` iterations later."""

    def resume():
        for proxy in proxies:
            proxy.resume()

    async def block():
        both_blocked.wait()
        time.sleep(STALL)
        if gap is not None:
            for _ in range(gap):
                await asyncio.sleep(0)
                time.sleep(0.002)  # lets the threads of synchronous callers continue
            time.sleep(STALL)

    both_blocked = threading.Barrier(2, resume, TIMEOUT)
    await on_both_loops(block)


async def connect_through_proxies(scenes, **options):
    proxies = [scene.use_proxy(**options) for scene in scenes]
    await concurrently(lambda scene: scene.lock_once(), scenes)
    await concurrently(lambda scene: scene.assert_clean(), scenes)
    return proxies


@with_scenes(AT_EACH_LIMIT)
@each_timeout
@pytest.mark.wall_clock
async def test_stall_at_each_round_trip_does_not_fail_an_acquire(scenes, options):
    client_options, lock_options = options
    proxies = await connect_through_proxies(scenes, **client_options)

    async def stall_after(round_trips):
        for proxy in proxies:
            proxy.pause(round_trips)
        holders = {scene: scene.holder(**lock_options) for scene in scenes}
        pairs = list(zip(proxies, holders.values(), strict=True))
        await until(
            lambda: all(proxy.is_paused or each.has_entered or each.block.done() for proxy, each in pairs)
        )
        await stall(proxies)
        await concurrently(lambda scene: holders[scene].leave(), scenes)
        await concurrently(lambda scene: scene.assert_clean(), scenes)

    for round_trips in range(3):
        await stall_after(round_trips)


@with_scenes(AT_EACH_LIMIT)
@pytest.mark.wall_clock
async def test_two_stalls_in_a_row_do_not_fail_an_acquire(scenes):
    """The first stall delays a release. The next acquire of the same caller then runs into the second."""
    proxies = await connect_through_proxies(scenes)
    for proxy in proxies:
        proxy.latency = 0.02  # no reply arrives between the stalls

    def lock_twice(scene, proxy):
        subject, lock = scene.subject, scene.lock(blocking_timeout=LIMIT)

        async def nothing(handle):
            pass

        async def pause(handle):
            proxy.pause()

        def in_this_thread():
            subject.call(lock, lambda handle: proxy.pause())
            subject.call(lock, id)

        async def in_this_task():
            await subject.acall(lock, pause)
            await subject.acall(lock, nothing)

        return in_thread(in_this_thread) if subject.threaded else asyncio.ensure_future(in_this_task())

    async def stall_twice(gap):
        blocks = {scene: lock_twice(scene, proxy) for scene, proxy in zip(scenes, proxies, strict=True)}
        pairs = list(zip(proxies, blocks.values(), strict=True))
        await until(lambda: all(proxy.is_paused or block.done() for proxy, block in pairs))
        await stall(proxies, gap)
        await concurrently(lambda scene: finished(blocks[scene]), scenes)

    for gap in range(1, 5):
        await stall_twice(gap)


@contextlib.contextmanager
def slow_iterations(loop, seconds):
    ended = threading.Event()

    def block():
        if not ended.wait(seconds):
            loop.call_soon(block)

    loop.call_soon_threadsafe(block)
    try:
        yield
    finally:
        ended.set()


@with_scenes(AT_EACH_LIMIT)
async def test_slow_loop_connects_and_acquires(scenes):
    """The client's timeouts are five iterations long, which is less than a handshake needs."""
    iteration = 0.05
    for scene in scenes:
        scene.client = scene.new_client(
            socket_timeout=5 * iteration, socket_connect_timeout=5 * iteration, retry=None
        )
    with slow_iterations(asyncio.get_running_loop(), iteration), slow_iterations(io_thread().loop, iteration):
        await concurrently(lambda scene: scene.lock_once(), scenes)


@for_all_of(AT_EACH_LIMIT, spare_permits=False)
@each_timeout
@pytest.mark.wall_clock
async def test_burst_that_outlasts_the_timeout_fails_no_acquire(scene, options):
    """Replies keep arriving, but so slowly that a few callers are a burst. Each one asks for a lock that is free."""
    client_options, lock_options = options
    subject, callers = scene.subject, 20
    proxy = scene.use_proxy(**client_options)
    await scene.lock_once()
    proxy.delay = STALL / callers / len(subject.suffixes)
    names = [scene.name if subject.side == "read" else f"{scene.name}-{each}" for each in range(callers)]
    await all_finished(
        [start_block(subject, subject.create(scene.client, name, **lock_options)) for name in names]
    )
    proxy.delay = 0
