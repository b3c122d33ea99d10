"""A process exits or is frozen as soon as its call has ended. It owes the server nothing, so no waiter stalls.

A frozen process stands for an idle event loop too: it keeps its connection, and runs nothing.
"""

import asyncio
import contextlib

import psutil
import pytest

from contract.holder import in_thread
from contract.processes import report_of, running
from contract.scene import all_scenes, concurrently, until
from contract.stopping import Channel
from contract.subjects import SELECTED, TASKS

pytestmark = [pytest.mark.slow, pytest.mark.wall_clock]

MAX_HAND_OVER = 2.5  # seconds; a stalled waiter needs at least 4

each_stop = pytest.mark.parametrize(
    ("stop", "loop_kind"), [("exit", "asyncio"), ("freeze", "asyncio"), ("freeze", "uvloop")]
)


def subjects_on(loop_kind):
    pytest.importorskip(loop_kind)
    return SELECTED if loop_kind == "asyncio" else TASKS


@contextlib.asynccontextmanager
async def calls(scenes, ending, stop, loop_kind):
    """Start a process for each scene, and yield a dictionary of them."""
    async with running("stop_after_calls", scenes, ending, stop, loop_kind) as parent:
        processes = [psutil.Process(pid) for pid in await report_of(parent)]
        try:
            yield dict(zip(scenes, processes, strict=True))
        finally:
            for process in processes:
                process.kill()


async def stopped(process, stop):
    await until(
        lambda: process.status() == {"exit": psutil.STATUS_ZOMBIE, "freeze": psutil.STATUS_STOPPED}[stop]
    )


async def assert_enters_soon(waiter):
    await asyncio.wait_for(waiter.entered(), MAX_HAND_OVER)
    await waiter.leave()


@each_stop
@pytest.mark.parametrize("ending", ["timeout", "cancel", "scope"])
def test_no_stall_after_a_wait_that_has_ended(store, ending, stop, loop_kind):
    if ending == "scope":
        pytest.importorskip("anyio")

    async def check(scene, rival, process):
        await stopped(process, stop)
        await rival.leave()
        await assert_enters_soon(scene.holder())

    async def main():
        subjects = [each for each in subjects_on(loop_kind) if ending != "scope" or not each.threaded]
        async with all_scenes(store, subjects) as scenes:
            rivals = {scene: await scene.rival().entered() for scene in scenes}
            async with calls(scenes, ending, stop, loop_kind) as processes:
                await concurrently(lambda scene: check(scene, rivals[scene], processes[scene]), scenes)

    asyncio.run(main())


@each_stop
def test_no_stall_after_a_contended_release(store, stop, loop_kind):
    async def check(scene, rival, process):
        channel = Channel(scene.port, scene.name)
        await in_thread(channel.expect, "queued")
        await rival.leave()
        await in_thread(channel.expect, "entered")
        waiter = scene.rival()
        await scene.queued(waiter, scene.other)
        channel.tell("leave")
        await stopped(process, stop)
        await assert_enters_soon(waiter)

    async def main():
        async with all_scenes(store, subjects_on(loop_kind)) as scenes:
            rivals = {scene: await scene.rival().entered() for scene in scenes}
            async with calls(scenes, "release", stop, loop_kind) as processes:
                await concurrently(lambda scene: check(scene, rivals[scene], processes[scene]), scenes)

    asyncio.run(main())


def test_no_stall_for_the_other_permits_after_a_semaphore_is_acquired(store):
    """The process has waited for every permit, and is frozen in its block with one of them."""

    async def check(scene, rival, process):
        await in_thread(Channel(scene.port, scene.name).expect, "queued")
        await rival.leave()
        await stopped(process, "freeze")
        await scene.release_spare_permits()
        await assert_enters_soon(scene.holder())
        scene.admin.delete(*scene.keys())

    async def main():
        async with all_scenes(store, [each for each in SELECTED if each.limit > 1]) as scenes:
            rivals = {scene: await scene.rival().entered() for scene in scenes}
            async with calls(scenes, "acquire", "freeze", "asyncio") as processes:
                await concurrently(lambda scene: check(scene, rivals[scene], processes[scene]), scenes)

    asyncio.run(main())
