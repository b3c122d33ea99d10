"""Lost keys and an unavailable server."""

import asyncio
import sys

import pytest
from redis.exceptions import ConnectionError, TimeoutError
from support.exclusion import as_violation, assert_exclusive

from aioredlock_c import LockLostError, watch_locks
from contract.holder import finished
from contract.scene import SHORT_LEASE, for_all_at_once, for_each, until
from contract.stepping import SteppingProxy, take_down


@for_all_at_once
@pytest.mark.wall_clock
async def test_renewal_outlasts_the_lease(scene):
    holder = await scene.holder(lease=SHORT_LEASE).entered()
    keys = scene.keys()
    await asyncio.sleep(SHORT_LEASE * 1.2)
    scene.assert_keeps(holder, keys)
    await holder.leave()


@for_all_at_once
@pytest.mark.wall_clock
async def test_loss_of_any_key_is_reported_once(scene):
    losses, events = [], []

    async def lose(index):
        holder = await scene.holder(lease=SHORT_LEASE, on_lost=lambda *loss: losses.append(loss)).entered()
        keys = scene.essential_keys()
        scene.admin.delete(keys[index])
        with as_violation():
            await until(lambda: len(losses) > index, lambda: f"the loss of {keys[index]} was not reported")
        handle, error = losses[index]
        assert_exclusive(not handle.is_locked() and handle.remaining() == 0 and not holder.trusts_lease())
        assert scene.subject.is_decorator or handle is holder.handle
        assert error.reason == "deleted" and scene.name in str(error)
        with pytest.raises(LockLostError) as raised:
            handle.ensure_held()
        assert type(error) is LockLostError
        if not scene.subject.threaded:  # a sync.Lock is thread-local, and this thread is not its holder
            assert str(raised.value) == str(error)
        await scene.leave_after_loss(holder)
        await scene.assert_clean()
        return len(keys)

    stop_watching = watch_locks(events.append, scene.client)
    try:
        count = await lose(0)
        for index in range(1, count):
            await lose(index)
        await until(lambda: len(events) >= 2 * count)
    finally:
        stop_watching()
    assert sorted(event.outcome for event in events) == ["acquired"] * count + ["deleted"] * count
    assert len(losses) == count and scene.counts("lost", "released") == (count, 0)


@for_all_at_once
@pytest.mark.wall_clock
@pytest.mark.skipif(sys.version_info < (3, 11), reason='on_lost="cancel" needs Python 3.11')
async def test_loss_can_cancel_a_task(scene):
    if not scene.subject.threaded:
        holder = await scene.holder(lease=SHORT_LEASE, on_lost="cancel").entered()
        scene.admin.delete(*scene.keys())
        with pytest.raises(LockLostError):
            await finished(holder.block)


@for_each()
async def test_release_reports_a_loss_and_spares_the_successor(scene):
    holder = await scene.holder().entered()
    key = scene.essential_keys()[-1]
    scene.admin.set(key, "successor")
    await scene.leave_after_loss(holder)
    assert scene.admin.getdel(key) == "successor"


@for_all_at_once
async def test_outage_is_an_error_and_an_unlimited_wait_outlasts_it(scene):
    async with SteppingProxy(scene.port) as proxy:
        scene.client = scene.new_client(port=proxy.port, retry=None)
        rival = await scene.rival().entered()
        early = scene.holder()
        await scene.queued(early)
        take_down(proxy)
        late = scene.holder()
        scene.client = scene.new_client(port=proxy.port, retry=None)
        for seconds in (0, 0.2):
            with pytest.raises((ConnectionError, TimeoutError)):
                await scene.lock_once(blocking_timeout=seconds)
        await rival.leave()
        assert not early.has_entered and not late.has_entered
        proxy.is_down = False
        await asyncio.gather(early.leave(), late.leave())
        await scene.assert_free()


@for_all_at_once
@pytest.mark.mutual_exclusion
async def test_holder_survives_an_outage_within_its_lease(scene):
    async with SteppingProxy(scene.port) as proxy:
        scene.client = scene.new_client(port=proxy.port)
        holder = await scene.holder().entered()
        take_down(proxy)
        await scene.assert_held()
        proxy.is_down = False
        await holder.leave()
        await scene.assert_free()


@for_all_at_once
@pytest.mark.slow
@pytest.mark.wall_clock
async def test_holder_loses_the_lock_in_an_outage_beyond_its_lease(scene):
    errors = []
    async with SteppingProxy(scene.port) as proxy:
        scene.client = scene.new_client(port=proxy.port)
        holder = await scene.holder(
            lease=SHORT_LEASE, on_lost=lambda _, error: errors.append(error)
        ).entered()
        take_down(proxy)
        rival = await scene.rival().entered()
        assert_exclusive(not holder.trusts_lease())
        await until(lambda: errors)
        proxy.is_down = False
        await scene.leave_after_loss(holder)
        await rival.leave()
        assert [error.reason for error in errors] == ["expired"]
        await scene.lock_once()
        await scene.assert_clean()
