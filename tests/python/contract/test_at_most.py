"""`at_most`: a renewed lock ends that long after it was acquired. Most scenarios use the fake clock."""

import asyncio
import signal
import sys
import time

import pytest
from support.exclusion import assert_exclusive
from support.protected import replicated

from aioredlock_c import LockLostError, protect_locks, testing
from contract.holder import finished, in_thread
from contract.processes import report_of, running
from contract.scene import SHORT_LEASE, all_scenes, concurrently, for_all_at_once, for_each, until
from contract.subjects import SELECTED, TASKS

# Seconds of the fake clock. Real time passes too, so a busy machine must not use up the lease or the margin.
LIMIT, LEASE, MARGIN = 1000, 100, 10
SHORT_LIMIT = 1.5 * SHORT_LEASE  # real seconds, so that the lock must be renewed
REENTRANT = [each for each in SELECTED if each.kind in ("rlock", "multi", "read", "write")]


class Losses(list):
    """An `on_lost` callback that collects the errors."""

    def __call__(self, lock, error):
        self.append(error)

    async def assert_one_at_the_limit(self):
        await until(lambda: self)
        [error] = self
        assert error.reason == "limit" and "at_most=" in str(error)


async def pass_time(scene, server, seconds):
    if scene.subject.threaded:
        await in_thread(server.pass_time_sync, seconds)
    else:
        await server.pass_time(seconds)


async def assert_ends_after(scene, server, seconds, holder, losses):
    name = scene.subject.names(scene.name)[-1]
    await pass_time(scene, server, seconds - MARGIN)
    assert server.holds(name) and not losses
    await pass_time(scene, server, 2 * MARGIN)
    await losses.assert_one_at_the_limit()
    await until(lambda: not server.holds(name))
    await scene.leave_after_loss(holder)


@for_each()
@pytest.mark.parametrize("lease", [LEASE, pytest.param(10 * LIMIT, marks=pytest.mark.slow)])
async def test_the_lock_ends_at_its_limit(scene, lease):
    await scene.release_spare_permits()  # the fake clock would end their leases
    with testing.server() as server:
        losses = Losses()
        holder = await scene.holder(lease=lease, at_most=LIMIT, on_lost=losses).entered()
        await assert_ends_after(scene, server, LIMIT, holder, losses)
        await scene.lock_once(blocking_timeout=0)


@for_each([each for each in SELECTED if each.limit == 1])
async def test_waiting_does_not_count(scene):
    """A MultiLock and a writer hold some of their keys while they wait."""
    with testing.server() as server:
        losses, limit = Losses(), LIMIT / 10  # the fake clock stops whenever the waiter sends a command
        rival = await scene.rival(lease=LEASE / 10).entered()
        holder = scene.holder(lease=LEASE / 10, at_most=limit, on_lost=losses)
        await until(lambda: scene.counts("waiting_now")[0])
        await pass_time(scene, server, 2 * limit)
        await rival.leave()
        await assert_ends_after(scene, server, limit, await holder.entered(), losses)


@for_each(REENTRANT)
@pytest.mark.parametrize(
    ("outer", "inner"), [(LIMIT, None), (LIMIT, LEASE), (LIMIT, 10 * LIMIT), (None, LEASE)]
)
async def test_the_outermost_acquisition_decides(scene, outer, inner):
    def reenter_in_thread():
        with scene.lock(lease=LEASE, at_most=outer, raise_on_release_error=False):
            server.pass_time_sync(LIMIT / 2)
            with scene.lock(lease=LEASE, at_most=inner, raise_on_release_error=False) as hold:
                server.pass_time_sync(LIMIT / 2 - MARGIN)
                before = hold.is_locked()
                server.pass_time_sync(2 * MARGIN)
                return before, hold.is_locked()

    async def reenter_in_task():
        async with scene.lock(lease=LEASE, at_most=outer, raise_on_release_error=False):
            await server.pass_time(LIMIT / 2)
            async with scene.lock(lease=LEASE, at_most=inner, raise_on_release_error=False) as hold:
                await server.pass_time(LIMIT / 2 - MARGIN)
                before = hold.is_locked()
                await server.pass_time(2 * MARGIN)
                return before, hold.is_locked()

    with testing.server() as server:
        held = await (in_thread(reenter_in_thread) if scene.subject.threaded else reenter_in_task())
        assert held == (True, outer is None)


@for_each([each for each in SELECTED if each.side != "read"])
@pytest.mark.parametrize("own_limit", [pytest.param(LIMIT / 2, marks=pytest.mark.slow), 2 * LIMIT])
async def test_a_successor_in_the_same_process_has_its_own_limit(scene, own_limit):
    await scene.release_spare_permits()
    with testing.server() as server:
        for _ in range(20):  # a lock is handed off only within 50 ms, which a busy machine can miss
            losses, options = Losses(), {"lease": LEASE, "at_most": LIMIT}
            holders = [await scene.holder(**options).entered() for _ in range(scene.subject.limit)]
            successor = scene.holder(lease=LEASE, at_most=own_limit, on_lost=losses)
            await until(lambda: scene.counts("waiting_now")[0])
            for holder in holders:
                await holder.leave()
            await assert_ends_after(scene, server, own_limit, await successor.entered(), losses)
            # The other kinds count a waiter before the engine has it.
            if scene.subject.kind not in ("lock", "redisson") or scene.counts("handed_off") == (1,):
                return
        pytest.fail("the lock was never handed off")


@for_all_at_once
@pytest.mark.slow
@pytest.mark.wall_clock
async def test_a_holder_that_hangs_is_replaced(scene):
    await assert_replaced_at_the_limit(scene)


async def assert_replaced_at_the_limit(scene):
    losses, started_at = Losses(), time.monotonic()
    holder = await scene.holder(lease=SHORT_LEASE, at_most=SHORT_LIMIT, on_lost=losses).entered()
    entered_at = time.monotonic()
    rival = await scene.rival().entered()
    assert_exclusive(not holder.trusts_lease())
    assert started_at + SHORT_LIMIT <= time.monotonic() < entered_at + SHORT_LIMIT + 1
    await losses.assert_one_at_the_limit()
    await scene.leave_after_loss(holder)
    assert scene.counts("lost") == (1,)
    await rival.leave()


@pytest.mark.slow
@pytest.mark.wall_clock
def test_the_limit_holds_under_failover_protection(store):
    """The grace period is shorter than the limit, and caps each renewal too."""

    async def check(scene):
        for client in (scene.client, scene.other):
            protect_locks(client, replicas=1, grace=SHORT_LEASE * 0.9)
        await assert_replaced_at_the_limit(scene)

    async def main():
        subjects = [each for each in SELECTED if not each.side]  # a ReadWriteLock cannot be protected
        async with all_scenes(primary, subjects) as scenes:
            await concurrently(check, scenes)

    with replicated(store.kind) as (primary, _):
        asyncio.run(main())


@pytest.mark.slow
@pytest.mark.wall_clock
def test_the_server_enforces_the_limit_of_a_blocked_loop(store):
    """The watchdog thread renews the locks up to their limit, but only the loop could release them."""

    async def main():
        async with all_scenes(store, TASKS) as scenes:
            losses = {scene: Losses() for scene in scenes}
            options = {"lease": SHORT_LEASE, "at_most": SHORT_LIMIT}
            started_at = time.monotonic()
            holders = await concurrently(lambda s: s.holder(**options, on_lost=losses[s]).entered(), scenes)
            entered_at = time.monotonic()
            keys = {scene: scene.keys() for scene in scenes}
            time.sleep(max(started_at + SHORT_LIMIT - 0.5 - time.monotonic(), 0))
            for scene, holder in zip(scenes, holders, strict=True):
                scene.assert_keeps(holder, keys[scene])
            assert all(keys.values())
            time.sleep(max(entered_at + SHORT_LIMIT + 0.2 - time.monotonic(), 0))
            # A reader's entry in the set of readers counts only while the reader's own key exists.
            assert [
                key for scene in scenes for key in scene.keys() if store.admin().type(key) == "string"
            ] == []
            for scene, holder in zip(scenes, holders, strict=True):
                await losses[scene].assert_one_at_the_limit()
                await scene.leave_after_loss(holder)

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.wall_clock
def test_the_server_enforces_the_limit_of_a_suspended_process(store):
    async def main():
        async with all_scenes(store) as scenes, running("hold", scenes, 600, SHORT_LIMIT) as child:
            child.send_signal(signal.SIGSTOP)
            rivals = await concurrently(lambda scene: scene.rival().entered(), scenes)
            await asyncio.sleep(0.2)  # the first key of a MultiLock expires before its limit begins to count
            print(file=child.stdin, flush=True)
            child.send_signal(signal.SIGCONT)
            for scene, rival, (held, reasons, _) in zip(scenes, rivals, await report_of(child), strict=True):
                assert_exclusive(not held, f"{scene.subject} is still held after waking")
                assert reasons == ["limit"], scene.subject
                await rival.leave()

    asyncio.run(main())


@for_each(TASKS)
@pytest.mark.skipif(sys.version_info < (3, 11), reason='on_lost="cancel" needs Python 3.11')
async def test_the_limit_can_cancel_the_block(scene):
    await scene.release_spare_permits()
    with testing.server() as server:
        holder = await scene.holder(at_most=LIMIT, on_lost="cancel").entered()
        await server.pass_time(LIMIT + 1)
        with pytest.raises(LockLostError, match=f"at_most={LIMIT} s"):
            await finished(holder.block)


@for_each()
async def test_a_bad_limit_is_refused(scene):
    for value in (0, 0.01, -1, float("nan"), float("inf"), 2e9, "10", True):
        with pytest.raises((TypeError, ValueError), match="at_most"):
            scene.lock(at_most=value)
