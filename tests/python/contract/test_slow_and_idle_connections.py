"""A distant server, and a connection that is rarely used. Neither changes what a call returns."""

import time

import pytest
from redis.exceptions import ConnectionError, TimeoutError

from aioredlock_c import LockNotAcquiredError, _core
from contract.scene import concurrently, for_all_at_once, for_all_of, for_each, until, with_scenes
from contract.stepping import on_both_loops
from contract.subjects import SELECTED

SHORT_WAIT = 0.01  # seconds
ROUND_TRIP = 0.3  # seconds
IDLE_LIMIT = 200  # seconds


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


@for_all_of(SELECTED, spare_permits=False)
@pytest.mark.slow
@pytest.mark.wall_clock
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


# ---- a long timeout ----


@for_each()
async def test_the_queue_grants_a_short_lease_that_the_receiver_extends(scene):
    proxy = scene.use_proxy()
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
    assert proxy.opened == 1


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
