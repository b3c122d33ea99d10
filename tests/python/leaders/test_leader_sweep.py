"""A cancellation at each loop iteration, combined with a loss, timeouts and an error of the work at random ones."""

import asyncio
import contextlib
import gc
import random
import sys

import pytest
from leaders.leading import INTERVAL, REJOIN, STOP_TIMEOUT, WORK_TIMEOUT, hang, hang_in_clean_ups, leading
from support.exclusion import assert_exclusive
from support.fixtures import needs_cancel
from support.seed import SEED
from support.waiting import HANG_TIMEOUT, aeventually, iterations

from aioredlock_c import aclose

pytestmark = [needs_cancel, pytest.mark.portable, pytest.mark.seeded]

STEPS = 24  # loop iterations: enough to stop the work, release the lock and be elected again


async def plain(lock, failure):
    await failure.wait()
    raise KeyError("a bug")


async def checking(lock, failure):
    rounds = 0
    while not failure.is_set():
        lock.ensure_held()
        await asyncio.wait_for(asyncio.create_task(iterations(0)), HANG_TIMEOUT)
        rounds += 1
        # On Python 3.11, work that awaits only wait_for() can swallow every cancellation, and is then abandoned.
        if sys.version_info < (3, 12) and rounds % 5 == 0:
            await iterations(1)
    raise KeyError("a bug")


async def group(lock, failure):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(plain(lock, failure))
        tasks.create_task(hang())


async def gathering(lock, failure):
    await asyncio.gather(plain(lock, failure), plain(lock, failure))


async def swallowing(lock, failure):
    with contextlib.suppress(asyncio.CancelledError):
        await plain(lock, failure)


async def failing_clean_up(lock, failure):
    try:
        await plain(lock, failure)
    finally:
        await iterations(2)
        raise ConnectionError


async def hanging_clean_up(lock, failure):
    try:
        await plain(lock, failure)
    finally:
        await hang_in_clean_ups(lock)


async def trial(client, server, key, kind, cancel_at, dice):
    began, failure, running = asyncio.Event(), asyncio.Event(), []

    async def work(lock):
        assert_exclusive(lock.is_locked() and not running)
        began.set()
        running.append(lock)
        try:
            await kind(lock, failure)
        finally:
            running.clear()

    async with leading(client, key, work, interval=dice.choice([None, INTERVAL])) as leader:
        events = {
            "cancel": leader.task.cancel,
            "loss": leader.lose,
            "timeout": lambda: leader.timers.fire_if_set(WORK_TIMEOUT),
            "error": failure.set,
        }
        plan = {name: dice.randrange(cancel_at + 5) for name in dice.sample(list(events), len(events))}
        plan["cancel"] = cancel_at
        print(plan)  # pytest shows it after a failure
        await began.wait()
        for step in range(cancel_at + 5):
            for name in plan:
                if plan[name] == step:
                    events[name]()
            leader.timers.fire_if_set(dice.choice([STOP_TIMEOUT, INTERVAL, REJOIN]))
            await iterations(1)
        await aeventually(lambda: leader.timers.fire_if_set(STOP_TIMEOUT) or leader.task.done(), HANG_TIMEOUT)
        assert leader.task.cancelled() and not running
    await aeventually(lambda: not server.admin().exists(key, f"{key}:arl-queue"))


@pytest.mark.parametrize("sweeps", [1, pytest.param(8, marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    "kind", [plain, checking, group, gathering, swallowing, failing_clean_up, hanging_clean_up]
)
def test_one_cancellation_ends_the_call_and_leaves_nothing(run, any_server, key, caplog, kind, sweeps):
    async def main(client):
        dice = random.Random(f"{SEED} {kind.__name__} {sweeps}")
        for cancel_at in [*range(STEPS)] * sweeps:
            await trial(client, any_server, key, kind, cancel_at, dice)
        await aclose(client)
        await aeventually(lambda: len(asyncio.all_tasks()) == 1, what="a task is left")

    gc.collect()  # the tasks of an earlier test that has failed would log too
    caplog.clear()
    run(main, any_server)
    for record in caplog.records:
        record.exc_info = None  # a traceback would keep a task from being collected
    gc.collect()
    assert not [text for text in ("never retrieved", "was destroyed", "abandoned") if text in caplog.text]
