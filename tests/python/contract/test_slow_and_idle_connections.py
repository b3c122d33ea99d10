"""A distant server, and a connection that is rarely used. Neither changes what a call returns."""

import asyncio
import gc
import time
from dataclasses import replace

import pytest
import redis.asyncio.retry
import redis.retry
from redis.backoff import ConstantBackoff
from redis.exceptions import ConnectionError, TimeoutError

from aioredlock_c import LockNotAcquiredError, _core
from contract.scene import concurrently, for_all_at_once, for_all_of, for_each, until, with_scenes
from contract.stepping import on_both_loops
from contract.subjects import SELECTED, TASKS

SHORT_WAIT = 0.01  # seconds
ROUND_TRIP = 0.3  # seconds
IDLE_LIMIT = 200  # seconds
ENDLESS_RETRY = {
    threaded: module.Retry(ConstantBackoff(0.1), 100_000)
    for threaded, module in ((False, redis.asyncio.retry), (True, redis.retry))
}


# ---- a short blocking_timeout ----


@for_all_at_once
@pytest.mark.slow
async def test_a_short_wait_over_a_slow_link_is_like_a_single_attempt(scene):
    proxy = scene.use_proxy(socket_timeout=60, socket_connect_timeout=60)
    proxy.latency = ROUND_TRIP
    await scene.lock_once(blocking_timeout=SHORT_WAIT)  # it has to connect
    rival = await scene.rival().entered()
    with pytest.raises(LockNotAcquiredError):
        await scene.lock_once(blocking_timeout=SHORT_WAIT)
    await rival.leave()
    await scene.assert_clean()
    proxy.cut()
    await scene.lock_once(blocking_timeout=SHORT_WAIT)


@with_scenes(SELECTED)
@pytest.mark.slow
async def test_a_short_wait_outlasts_a_loop_that_is_blocked_while_connecting(scenes):
    async def block():
        time.sleep(1.5)

    proxies = [scene.use_proxy(socket_timeout=60, socket_connect_timeout=60) for scene in scenes]
    for proxy in proxies:
        proxy.pause()
    holders = [scene.holder(blocking_timeout=SHORT_WAIT) for scene in scenes]
    await until(lambda: all(proxy.is_paused for proxy in proxies))
    await on_both_loops(block)
    for proxy in proxies:
        proxy.resume()
    for holder in holders:
        await holder.leave()


@for_all_at_once
@pytest.mark.slow
@pytest.mark.wall_clock
async def test_a_refused_connection_raises_at_the_deadline(scene):
    scene.use_proxy(socket_timeout=60, socket_connect_timeout=60).refuse()
    started_at = time.monotonic()
    with pytest.raises(ConnectionError):
        await scene.lock_once(blocking_timeout=0.5)
    assert 0.5 <= time.monotonic() - started_at < 5


@pytest.fixture
def no_collections():
    """On a busy machine, a full collection pauses the loop for so long that the process counts as frozen."""
    gc.disable()
    yield
    gc.enable()


@for_all_of(SELECTED, spare_permits=False)
@pytest.mark.slow
@pytest.mark.wall_clock
@pytest.mark.usefixtures("no_collections")
@pytest.mark.parametrize("connected", [False, True], ids=["new", "connected"])
async def test_only_the_first_call_waits_for_an_attempt_on_a_silent_server(scene, connected):
    attempt = 3  # seconds

    async def time_to_fail():
        started_at = time.monotonic()
        with pytest.raises((ConnectionError, TimeoutError)):
            await scene.lock_once(blocking_timeout=0.3)
        return time.monotonic() - started_at

    proxy = scene.use_proxy(socket_timeout=attempt, socket_connect_timeout=attempt)
    if connected:
        await scene.lock_once()
    proxy.swallow = True
    assert attempt <= await time_to_fail() < 2 * attempt
    for _ in range(15):  # for longer than one failure is remembered
        assert 0.3 <= await time_to_fail() < attempt / 2
    proxy.swallow = False
    await scene.lock_once()


@with_scenes(SELECTED, spare_permits=False)
@pytest.mark.slow
async def test_a_timeout_in_a_frozen_process_does_not_fail_its_next_short_wait(scenes):
    """The process is frozen in the middle of a connection attempt, and the server recovers meanwhile."""
    attempt = 2  # seconds

    async def fail_twice(scene):
        for _ in range(2):
            with pytest.raises((ConnectionError, TimeoutError)):
                await scene.lock_once(blocking_timeout=0.2)

    async def freeze():
        time.sleep(2 * attempt)
        for proxy in proxies:
            proxy.swallow, proxy.latency = False, 0.05

    proxies = [scene.use_proxy(socket_timeout=attempt, socket_connect_timeout=attempt) for scene in scenes]
    for proxy in proxies:
        proxy.swallow = True
    await concurrently(fail_twice, scenes)
    await on_both_loops(freeze)
    await concurrently(lambda scene: scene.lock_once(blocking_timeout=SHORT_WAIT), scenes)


@for_all_of([each for each in TASKS if each.kind == "large_semaphore"], spare_permits=False)
@pytest.mark.slow
async def test_a_script_that_times_out_in_a_frozen_process_does_not_fail_a_later_call(scene):
    """The last call begins, and its wait is over, before the thawed loop notices the timeout."""
    attempt = 2  # seconds
    proxy = scene.use_proxy(socket_timeout=attempt, socket_connect_timeout=attempt)
    proxy.swallow = True
    for _ in range(2):  # the second call leaves the board's script pending
        with pytest.raises((ConnectionError, TimeoutError)):
            await scene.lock_once(blocking_timeout=0.2)
    opened = proxy.opened
    await until(lambda: proxy.opened > opened)  # only an attempt that starts after the script can fail it
    time.sleep(2 * attempt)
    proxy.swallow, proxy.latency = False, 0.05
    await scene.lock_once(blocking_timeout=1e-6)


@for_all_at_once
@pytest.mark.slow
async def test_a_short_wait_succeeds_as_soon_as_connections_are_accepted_again(scene):
    proxy = scene.use_proxy(socket_timeout=60, socket_connect_timeout=60)
    proxy.refuse()
    with pytest.raises(ConnectionError):
        await scene.lock_once(blocking_timeout=SHORT_WAIT)
    proxy.latency = ROUND_TRIP
    proxy.accept()
    await scene.lock_once(blocking_timeout=SHORT_WAIT)


@for_all_of([each for each in SELECTED if each.export == "MultiLock"])
@pytest.mark.slow
@pytest.mark.wall_clock
async def test_the_check_of_earlier_keys_does_not_outlast_the_timeout(scene):
    """The client would retry for ever. If the lease ended first, the caller would be told that the lock is busy."""
    proxy = scene.use_proxy()
    scene.client = scene.new_client(port=proxy.port, retry=ENDLESS_RETRY[scene.subject.threaded])
    rival = await scene.rival().entered()
    holder = scene.holder(blocking_timeout=2, lease=10)  # a longer lease would be extended after the grant
    await scene.queued(holder)
    for _ in range(1000):
        proxy.cut_at("RENEW", keep=-1)
    await rival.leave()
    with pytest.raises((ConnectionError, TimeoutError)):
        await holder.entered()
    scene.admin.delete(*scene.subject.names(scene.name))


@for_all_of(
    [replace(each, limit=200) for each in SELECTED if each.kind == "large_semaphore"], spare_permits=False
)
@pytest.mark.slow
@pytest.mark.wall_clock
async def test_later_calls_do_not_prolong_the_first_one_on_a_silent_server(scene):
    attempt = 3  # seconds
    proxy = scene.use_proxy(socket_timeout=attempt, socket_connect_timeout=attempt)
    await scene.lock_once()
    await scene.assert_clean()
    proxy.swallow = True
    calls = scene.crowd(1, blocking_timeout=0.3)
    await asyncio.wait(calls, timeout=0.8 * attempt)
    calls += scene.crowd(1, blocking_timeout=0.3)
    finished, _ = await asyncio.wait(calls[:1], timeout=0.6 * attempt)
    await asyncio.gather(*calls, return_exceptions=True)
    assert finished


@with_scenes(TASKS, spare_permits=False)
@pytest.mark.slow
async def test_the_end_of_a_connection_that_was_never_used_is_no_outage(scenes):
    async def connect_in_vain(scene):
        proxy = scene.use_proxy(socket_timeout=600)
        proxy.pause()
        [call] = scene.crowd(1)
        await until(lambda: proxy.is_paused)
        call.cancel()
        await asyncio.wait([call])
        proxy.resume()
        await until(
            lambda: any(each._link and each._link.address[1] == proxy.port for each in _core._sessions())
        )
        proxy.latency = ROUND_TRIP

    await concurrently(connect_in_vain, scenes)
    await asyncio.sleep(1)  # a connection attempt that fails after this long counts as a timeout
    _core._skip(IDLE_LIMIT)
    await concurrently(lambda scene: scene.lock_once(blocking_timeout=SHORT_WAIT), scenes)


# ---- a long timeout ----


@for_each()
async def test_the_queue_grants_a_short_lease_that_the_receiver_extends(scene):
    rival = await scene.rival().entered()
    holder = scene.holder()
    await scene.queued(holder)
    entries = [
        entry
        for key in scene.keys()
        if key.endswith(":arl-queue")
        for entry in scene.admin.lrange(key, 0, -1)
    ]
    assert all(int(entry.split()[-1]) <= 10_000 for entry in entries)
    assert entries or scene.subject.kind == "large_semaphore"
    await rival.leave()
    await holder.entered()
    held = [key for key in scene.keys() if scene.admin.type(key) == "string"]
    assert held and all(scene.admin.ttl(key) > 60 for key in held)
    await holder.leave()


# ---- an idle connection ----


async def connect_and_rest(scenes, seconds):
    """Advance the engine's clock without running a timer, as in a frozen process. Return the proxies."""
    proxies = [scene.use_proxy(socket_timeout=600) for scene in scenes]
    await concurrently(lambda scene: scene.lock_once(), scenes)
    await concurrently(lambda scene: scene.assert_clean(), scenes)
    _core._skip(seconds)
    return proxies


@with_scenes(SELECTED, spare_permits=False)
@pytest.mark.slow
async def test_an_idle_connection_is_used_again(scenes):
    proxies = await connect_and_rest(scenes, IDLE_LIMIT - 60)
    await concurrently(lambda scene: scene.lock_once(), scenes)
    assert {proxy.opened for proxy in proxies} == {1}


@with_scenes(SELECTED, spare_permits=False)
@pytest.mark.slow
async def test_a_thawed_process_does_not_use_its_dead_connection(scenes):
    for proxy in await connect_and_rest(scenes, IDLE_LIMIT):
        proxy.hold_connections(True)
    await concurrently(lambda scene: scene.lock_once(blocking_timeout=0), scenes)
