"""Every loss of a renewed lock is logged once, even if the application handles it."""

import asyncio
import re
import sys
import threading
import time

import pytest

from aioredlock_c import LockLostError
from aioredlock_c._background.callbacks import run_later
from contract.holder import finished
from contract.scene import SHORT_LEASE, for_all_at_once, for_each, until
from contract.subjects import CLASSES, SELECTED

FACTS = re.compile(r'\(reason "(\w+)", acquired ([\d.]+) s ago\)$')


async def logged_losses(scene, caplog):
    """Return the message, the reason and the seconds since the acquisition of each warning about the scene's lock."""
    is_flushed = threading.Event()
    run_later(is_flushed.set)  # the I/O thread logs through the callback thread
    await until(is_flushed.is_set)
    texts = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    losses = [text for text in texts if scene.name in text and "was lost" in text]
    return [(text, FACTS.search(text)[1], float(FACTS.search(text)[2])) for text in losses]


def delete_keys(scene):
    scene.admin.delete(*scene.keys())


@for_all_at_once
@pytest.mark.wall_clock
async def test_a_loss_is_logged_although_on_lost_handles_it(scene, caplog):
    rival = await scene.rival().entered()
    errors = []
    holder = scene.holder(lease=SHORT_LEASE, on_lost=lambda _, error: errors.append(error))
    await scene.queued(holder)
    await asyncio.sleep(0.3)  # a wait, which is no part of the time held
    began = time.monotonic()
    await rival.leave()
    await holder.entered()
    entered = time.monotonic()
    await asyncio.sleep(0.3)
    delete_keys(scene)
    deleted = time.monotonic()
    await until(lambda: errors)
    await scene.leave_after_loss(holder)
    most = time.monotonic() - began
    [(text, reason, held_for)] = await logged_losses(scene, caplog)
    assert text.startswith(str(errors[0])) and reason == "deleted"
    assert deleted - entered - 0.05 <= held_for <= most + 0.05


@for_all_at_once
@pytest.mark.wall_clock
@pytest.mark.skipif(sys.version_info < (3, 11), reason='on_lost="cancel" needs Python 3.11')
async def test_a_loss_is_logged_although_it_cancels_the_block(scene, caplog):
    if not scene.subject.threaded:
        holder = await scene.holder(lease=SHORT_LEASE, on_lost="cancel").entered()
        delete_keys(scene)
        with pytest.raises(LockLostError):
            await finished(holder.block)
        assert [reason for _, reason, _ in await logged_losses(scene, caplog)] == ["deleted"]


@for_each()
async def test_a_loss_is_logged_although_the_release_raises_it(scene, caplog):
    holder = await scene.holder().entered()
    delete_keys(scene)
    await scene.leave_after_loss(holder)
    assert [reason for _, reason, _ in await logged_losses(scene, caplog)] == ["deleted"]


@for_each(CLASSES)
@pytest.mark.wall_clock
async def test_a_loss_is_logged_although_ensure_held_raises_it(scene, caplog):
    def work(handle):
        while handle.is_locked():
            time.sleep(0.01)
        handle.ensure_held()

    async def awork(handle):
        work(handle)

    lock = scene.lock(at_most=0.1)
    with pytest.raises(LockLostError):
        if scene.subject.threaded:
            await asyncio.to_thread(scene.subject.call, lock, work)
        else:
            await scene.subject.acall(lock, awork)
    await scene.assert_clean()
    assert [reason for _, reason, _ in await logged_losses(scene, caplog)] == ["limit"]


@for_each([subject for subject in SELECTED if subject.limit == 1 and subject.kind != "read"])
async def test_a_forced_release_is_named_if_a_waiter_has_taken_over(scene, caplog):
    holder = await scene.holder().entered()
    delete_keys(scene)
    successors = [await scene.rival(rival).entered() for rival in successors_of(scene.subject)]
    await scene.leave_after_loss(holder)
    [(text, reason, _)] = await logged_losses(scene, caplog)
    assert reason == "taken" and "somebody else" in text and "forced release" in text
    for successor in successors:
        await successor.leave()


def successors_of(subject):
    """Return the rivals that together take all keys of the subject."""
    return subject.rivals if subject.export == "MultiLock" else subject.rivals[-1:]


@for_each([subject for subject in SELECTED if subject.export in ("RLock", "MultiLock", "ReadWriteLock")])
async def test_nested_blocks_share_one_line(scene, caplog):
    subject, lock = scene.subject, scene.lock()

    async def lose(_):
        delete_keys(scene)

    with pytest.raises(LockLostError):
        if subject.threaded:
            subject.call(lock, lambda _: subject.call(lock, lambda _: delete_keys(scene)))
        else:
            await subject.acall(lock, lambda _: subject.acall(lock, lose))
    assert len(await logged_losses(scene, caplog)) == 1
