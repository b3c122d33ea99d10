"""Faults of the lock connection. Every primitive must survive them as `Lock` does, and as cheaply."""

import asyncio
import contextlib
import itertools
import time

import pytest
from redis.exceptions import AuthenticationError, ConnectionError
from support.servers import running_server

from aioredlock_c import aclose
from contract.holder import finished, start_block
from contract.scene import all_finished, concurrently, for_all_of, until, with_scenes
from contract.stepping import SteppingProxy, take_down
from contract.subjects import AT_EACH_LIMIT

CROWD = 40  # waiters for each subject
MAX_CONNECTION_RATE = 20  # attempts per second, while new waiters keep arriving
MAX_LOGIN_RATE = 2  # per second: one after each failure, and one more if the reply is slow
MAX_IDLE_RATE = 10  # commands per second, however many callers wait


@pytest.fixture
def store(any_server):
    """A server for one test, which may change its configuration."""
    with running_server(any_server.kind) as server:
        yield server


async def arrive_gradually(scene, size):
    """Like `Scene.crowd`, but no two callers can share the first reaction to a fault."""
    blocks = []
    for _ in range(size):
        blocks += scene.crowd(1)
        await asyncio.sleep(0.01)
    return blocks


@for_all_of(AT_EACH_LIMIT)
@pytest.mark.slow
@pytest.mark.parametrize("reply_timeout", [60, 1], ids=["tolerated", "reconnecting"])
async def test_waiting_stays_cheap_while_the_connection_is_silent(scene, reply_timeout):
    """The cost may grow with the waiters and with the permits, but not with their product."""
    proxy = scene.use_proxy(socket_timeout=reply_timeout)
    rival = await scene.rival().entered()
    waiters = scene.crowd(CROWD // 2)
    await until(lambda: scene.counts("queued_now") != (0,))
    (tries,), commands, started_at = scene.counts("tries"), len(proxy.requests), time.monotonic()
    proxy.pause()
    # Queued waiters may send nothing for seconds. This caller makes sure that the silence is noticed.
    bystander = start_block(scene.subject, scene.subject.create(scene.client, f"{scene.name}-other"))
    waiters += await arrive_gradually(scene, CROWD // 2)
    await asyncio.sleep(3)
    proxy.resume()
    await asyncio.sleep(1)  # a fallback that outlasts the fault would be at work now
    tries, commands = scene.counts("tries")[0] - tries, len(proxy.requests) - commands
    budget = 3 * (CROWD + scene.subject.limit) + MAX_IDLE_RATE * (time.monotonic() - started_at)
    assert not any(waiter.done() for waiter in waiters)
    await rival.leave()
    await all_finished([bystander, *waiters])
    assert tries <= budget
    assert commands <= 2 * budget


async def count_while_refused(scenes, refusal, count, max_rate):
    """Cut each lock connection inside the context `refusal`, and limit the growth of `count(scene, proxy)`."""
    proxies = {scene: scene.use_proxy(username="app", password="first") for scene in scenes}
    waiters = {}

    async def connect(scene):
        await scene.rival().leave()
        await scene.lock_once()

    async def wait(scene):
        proxy, started_at = proxies[scene], time.monotonic()
        before = count(scene, proxy)
        proxy.cut()
        waiters[scene] = await arrive_gradually(scene, CROWD)
        await until(lambda: count(scene, proxy) > before)
        await asyncio.sleep(1.2)
        attempts, seconds = count(scene, proxy) - before, time.monotonic() - started_at
        assert attempts <= 2 + max_rate * seconds
        assert not any(waiter.done() for waiter in waiters[scene])

    scenes[0].admin.execute_command("ACL", "SETUSER", "app", "on", ">first", "~*", "&*", "+@all")
    await concurrently(connect, scenes)
    with refusal:
        await concurrently(wait, scenes)
    await concurrently(lambda scene: all_finished(waiters[scene]), scenes)


@contextlib.contextmanager
def changed(server, command, undo):
    server.admin().execute_command(*command.split())
    try:
        yield
    finally:
        server.admin().execute_command(*undo.split())


@with_scenes(AT_EACH_LIMIT, spare_permits=False)
@pytest.mark.slow
async def test_connection_attempts_back_off_at_maxclients(scenes):
    def count_attempts(scene, proxy):
        """After a failure, a synchronous client opens a second socket to read the server's reason."""
        return proxy.opened / (2 if scene.subject.threaded else 1)

    full = changed(scenes[0].servers[0], "CONFIG SET maxclients 1", "CONFIG SET maxclients 500")
    await count_while_refused(scenes, full, count_attempts, MAX_CONNECTION_RATE)


@with_scenes(AT_EACH_LIMIT, spare_permits=False)
@pytest.mark.slow
async def test_logins_back_off_after_a_password_change(scenes):
    def count_logins(scene, proxy):
        return sum(b"first" in request.words for request in list(proxy.requests))

    rotated = changed(scenes[0].servers[0], "ACL SETUSER app resetpass >second", "ACL SETUSER app >first")
    await count_while_refused(scenes, rotated, count_logins, MAX_LOGIN_RATE)


@with_scenes(AT_EACH_LIMIT, spare_permits=False)
async def test_wrong_or_missing_password_is_raised_whatever_the_wait_limit(scenes):
    async def check(scene):
        blocks = []
        for password, seconds in itertools.product(("mistyped", None), (None, 600, 0)):
            scene.client = scene.new_client(password=password, retry=None)
            blocks += scene.crowd(1, blocking_timeout=seconds)
        for block in blocks:
            with pytest.raises(AuthenticationError):
                await finished(block)

    with changed(scenes[0].servers[0], "ACL SETUSER default >secret", "ACL SETUSER default nopass"):
        await concurrently(check, scenes)


@for_all_of(AT_EACH_LIMIT)
@pytest.mark.parametrize("seconds", [None, pytest.param(600, marks=pytest.mark.slow)])
async def test_release_outlasts_a_short_outage(scene, seconds):
    """The client has no retries, so only the lock's own wait limit keeps the release going."""
    async with SteppingProxy(scene.port) as proxy:
        scene.client = scene.new_client(port=proxy.port, retry=None)
        holder = await scene.holder(blocking_timeout=seconds).entered()
        take_down(proxy)
        holder.may_leave.set()
        await asyncio.wait([holder.block], timeout=1)
        proxy.is_down = False
        await holder.leave()
        await scene.assert_free()


@for_all_of(AT_EACH_LIMIT)
async def test_failed_release_says_that_the_block_has_run(scene):
    async with SteppingProxy(scene.port) as proxy:
        scene.client = scene.new_client(port=proxy.port, retry=None)
        holder = await scene.holder(blocking_timeout=0).entered()
        take_down(proxy)
        with pytest.raises(ConnectionError, match="the body has ended"):
            await holder.leave()
        proxy.is_down = False
        await until(lambda: not scene.keys())


@for_all_of([subject for subject in AT_EACH_LIMIT if not subject.threaded])  # aclose() is for asyncio only
@pytest.mark.slow
async def test_aclose_at_each_message_ends_the_wait(scene):
    """The rival stays, so a waiter that misses `aclose()` never returns."""

    async def close_at(step):
        """Return whether the waiter got as far as this message before it was queued."""
        messages, closing = itertools.count(1), []

        async def before_message():
            if next(messages) == step:
                closing.append(asyncio.ensure_future(aclose(scene.client)))
                await asyncio.sleep(0)

        async with SteppingProxy(scene.port) as proxy:
            scene.client = scene.new_client(port=proxy.port, retry=None)
            proxy.before_message = before_message
            waiter = scene.holder()
            await until(lambda: closing or scene.counts("queued_now") != (0,))
            proxy.before_message = None
            await finished(closing[0] if closing else asyncio.ensure_future(aclose(scene.client)))
            with pytest.raises(ConnectionError):
                await finished(waiter.block, f"aclose() at message {step} did not end the wait")
        return bool(closing)

    rival = await scene.rival().entered()
    step = 1
    while await close_at(step):
        step += 1
    assert step > 2
    await rival.leave()
