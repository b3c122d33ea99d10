"""Which of many waiting processes gets a lock whose next waiter gives up just as its turn comes."""

import asyncio

import pytest

from aioredlock_c import LockNotAcquiredError
from contract.holder import TIMEOUT, Holder, finished
from contract.scene import all_finished, for_all_of, for_each, until
from contract.subjects import SELECTED

MAX_SHORT_QUEUE = 16
WAIT_LIMIT = 5  # seconds; enough for all other waiters to arrive

QUEUED = [subject for subject in SELECTED if subject.kind != "large_semaphore"]  # that one has a board
CANCELLABLE = [subject for subject in QUEUED if not subject.threaded]


async def queue_up(scene, count):
    """Start rivals that each have a connection, as processes do. Return them in the order of the queue."""
    rival, waiters = scene.subject.rivals[-1], []
    for _ in range(count):
        client, entries = scene.new_client(threaded=False), count_entries(scene)
        waiters.append(Holder(rival, rival.create(client, scene.name)))
        await until(lambda entries=entries: count_entries(scene) >= entries + scene.subject.limit)
    return waiters


def count_entries(scene):
    return sum(scene.admin.llen(queue) for queue in scene.admin.keys(f"*{scene.name}*:arl-queue"))


async def first_to_enter(waiters):
    """Return the place of the waiter that enters first. Then let all of them through."""
    await until(lambda: any(waiter.has_entered for waiter in waiters))
    place = [waiter.has_entered for waiter in waiters].index(True)
    for waiter in waiters:
        waiter.may_leave.set()
    await all_finished(waiter.block for waiter in waiters)
    return place


async def place_that_gets_a_late_grant(scene, others, give_up, **options):
    """Grant the lock to the subject without its knowledge, and let it give up while `others` wait behind it."""
    proxy = scene.use_proxy()
    holder = await scene.rival(scene.subject.rivals[-1]).entered()
    late = scene.holder(**options)
    await until(lambda: count_entries(scene) == scene.subject.limit)
    await scene.queued(late)
    waiters = await queue_up(scene, others)
    proxy.hold_replies = True
    await holder.leave()
    await give_up(late)
    proxy.hold_replies = False
    return await first_to_enter(waiters)


async def cancel(waiter):
    waiter.block.cancel()
    await asyncio.wait([waiter.block], timeout=TIMEOUT)
    assert waiter.block.cancelled()


async def time_out(waiter):
    with pytest.raises(LockNotAcquiredError):
        await finished(waiter.block)


@for_all_of(CANCELLABLE)
async def test_the_newest_waiter_gets_the_turn_of_a_cancelled_one(scene):
    assert await place_that_gets_a_late_grant(scene, MAX_SHORT_QUEUE + 1, cancel) == MAX_SHORT_QUEUE


@for_each(QUEUED)
@pytest.mark.slow
@pytest.mark.wall_clock
async def test_the_newest_waiter_gets_the_turn_of_one_that_times_out(scene):
    place = await place_that_gets_a_late_grant(
        scene, MAX_SHORT_QUEUE + 1, time_out, blocking_timeout=WAIT_LIMIT
    )
    assert place == MAX_SHORT_QUEUE


@for_all_of(CANCELLABLE)
async def test_a_short_queue_keeps_its_order(scene):
    assert await place_that_gets_a_late_grant(scene, MAX_SHORT_QUEUE, cancel) == 0


@for_all_of(CANCELLABLE)
async def test_a_waiter_that_gives_up_before_its_turn_changes_no_order(scene):
    holder = await scene.rival(scene.subject.rivals[-1]).entered()
    early = scene.holder()
    await until(lambda: count_entries(scene) == scene.subject.limit)
    waiters = await queue_up(scene, MAX_SHORT_QUEUE + 2)
    entries = count_entries(scene)
    await cancel(early)
    await until(lambda: count_entries(scene) == entries - scene.subject.limit)
    await holder.leave()
    assert await first_to_enter(waiters) == 0


@for_all_of([subject for subject in SELECTED if subject.kind == "small_semaphore"], spare_permits=False)
async def test_a_surplus_permit_goes_to_the_oldest_waiter(scene):
    """The first waiter is granted both permits, and ends its wait for the second before it learns of that grant."""
    proxy = scene.use_proxy()
    holders = [await scene.rival().entered() for _ in range(scene.subject.limit)]
    first = scene.holder()
    await until(lambda: count_entries(scene) == scene.subject.limit)
    waiters = await queue_up(scene, MAX_SHORT_QUEUE + 2)
    proxy.hold_replies, proxy.delay = True, 0.1
    for holder in holders:
        await holder.leave()
    proxy.hold_replies = False
    await first.entered()
    place = await first_to_enter(waiters)
    proxy.delay = 0
    await first.leave()
    assert place == 0, "a newer waiter overtook the oldest"
