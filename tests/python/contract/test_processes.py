"""Several processes, and the ways in which a process ends. One child serves all subjects where that is possible."""

import asyncio
import itertools
import signal
import time

import pytest
from support.exclusion import assert_exclusive

from aioredlock_c import stats
from contract.children import ROUNDS
from contract.processes import proceed, report_of, run_to_end, running
from contract.scene import SHORT_LEASE, Scene, all_scenes, concurrently, for_each, until
from contract.subjects import CLASSES


@pytest.mark.slow
@pytest.mark.mutual_exclusion
def test_exclusion_across_processes(store):
    async def main():
        async with (
            all_scenes(store) as scenes,
            running("contend", scenes) as a,
            running("contend", scenes) as b,
        ):
            for scene, ours, theirs in zip(
                scenes, *await asyncio.gather(proceed(a), proceed(b)), strict=True
            ):
                assert len(ours) == len(theirs) == 3 * ROUNDS
                for earlier, later in itertools.combinations(sorted(ours + theirs), 2):
                    (_, left_at, first_reads), (entered_at, _, second_reads) = earlier, later
                    assert left_at <= entered_at or (first_reads and second_reads), scene.subject
            await concurrently(Scene.assert_clean, scenes)

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.wall_clock
def test_killed_holder_ends_with_its_lease(store):
    async def main():
        async with all_scenes(store) as scenes:
            async with running("hold", scenes, SHORT_LEASE):
                rivals = {scene: scene.rival() for scene in scenes}
                await until(lambda: all(stats(scene.other)["queued_now"] for scene in scenes))
                assert not any(rival.has_entered for rival in rivals.values())
            killed_at = time.monotonic()
            await concurrently(lambda scene: rivals[scene].leave(), scenes)
            assert time.monotonic() - killed_at < 3 * SHORT_LEASE

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.wall_clock
def test_killed_waiter_does_not_block_others(store):
    async def main():
        async with all_scenes(store) as scenes:
            rivals = {scene: await scene.rival().entered() for scene in scenes}
            async with running("wait", scenes, SHORT_LEASE):
                pass
            await concurrently(lambda scene: asyncio.gather(rivals[scene].leave(), scene.lock_once()), scenes)

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.wall_clock
def test_stopped_holder_is_replaced_and_knows_it_on_waking(store):
    async def main():
        async with all_scenes(store) as scenes, running("hold", scenes, SHORT_LEASE) as child:
            child.send_signal(signal.SIGSTOP)
            rivals = await concurrently(lambda scene: scene.rival().entered(), scenes)
            print(file=child.stdin, flush=True)
            child.send_signal(signal.SIGCONT)
            for scene, rival, (held, reasons, raised) in zip(
                scenes, rivals, await report_of(child), strict=True
            ):
                assert_exclusive(not held, f"{scene.subject} is still held after waking")
                assert (reasons, raised) == (["expired"], scene.subject.kind != "redisson"), scene.subject
                await rival.leave()

    asyncio.run(main())


@pytest.mark.slow
@for_each()
async def test_fork_in_a_block(scene):
    await run_to_end("fork_in_block", scene)


@for_each(CLASSES)
async def test_end_of_the_loop_or_program_releases(scene):
    await run_to_end("end_without_release", scene)


@pytest.mark.slow
@for_each()
async def test_end_of_the_loop_or_program_in_a_block(scene):
    await run_to_end("end_in_block", scene)


@pytest.mark.slow
@for_each()
async def test_end_of_the_loop_or_program_while_waiting(scene):
    rival = await scene.rival().entered()
    keys = scene.keys()
    await run_to_end("end_while_waiting", scene)
    await until(lambda: scene.keys() == keys, scene.keys)
    await rival.leave()
