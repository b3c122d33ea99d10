"""The traps that the manual warns of, and their safe forms."""

import asyncio
from contextlib import aclosing, closing

import pytest
from support.fixtures import needs_cancel
from support.losing import LONG_LEASE, outlive
from support.programs import run_clean
from support.waiting import iterations

from aioredlock_c import Lock, LockLostError, LockNotAcquiredError, MultiLock, ReadWriteLock, RLock, sync


def test_only_write_waits_for_the_readers(run, any_server, key):
    async def enters(lock):
        try:
            async with lock:
                return True
        except LockNotAcquiredError:
            return False

    async def main(redis):
        async with ReadWriteLock(redis, key).read:
            for lock in (Lock(redis, key), RLock(redis, key), MultiLock(redis, [key])):
                assert await asyncio.create_task(enters(lock))
            write = ReadWriteLock(redis, key, blocking=False).write
            assert not await asyncio.create_task(enters(write))
        assert await enters(ReadWriteLock(redis, key).write)

    run(main, any_server)


def test_only_lock_excludes_a_second_stream_on_the_same_thread(any_server, key):
    redis = any_server.admin()

    def stream(lock):
        with lock:
            yield "chunk"

    def first_chunks(create):
        with closing(stream(create())) as first, closing(stream(create())) as second:
            return next(first), next(second)

    assert first_chunks(lambda: sync.MultiLock(redis, [key])) == ("chunk", "chunk")
    assert first_chunks(lambda: sync.ReadWriteLock(redis, key).write) == ("chunk", "chunk")
    with pytest.raises(LockNotAcquiredError):
        first_chunks(lambda: sync.Lock(redis, key, blocking=False))


@needs_cancel
@pytest.mark.portable
@pytest.mark.parametrize("is_around_block", [False, True])
def test_only_a_clean_up_around_the_block_survives_the_cancellation(run, any_server, key, is_around_block):
    cleaned_up = []

    async def main(redis):
        lock = Lock(redis, key, lease=LONG_LEASE, stall_limit=0, on_lost="cancel")

        def work():
            outlive(any_server, lock)
            lock.ensure_held()

        async def clean_up():
            await iterations(20)
            cleaned_up.append(await redis.ping())

        async def inside():
            async with lock:
                try:
                    work()
                finally:
                    await clean_up()

        async def around():
            try:
                async with lock:
                    work()
            finally:
                await clean_up()

        with pytest.raises(LockLostError):
            await (around() if is_around_block else inside())

    run(main, any_server)
    assert bool(cleaned_up) == is_around_block


@needs_cancel
@pytest.mark.parametrize(("checks", "expected"), [(False, [0, 1, 2, 3]), (True, [0])])
def test_only_ensure_held_stops_a_generator_that_several_tasks_read(run, any_server, key, checks, expected):
    received = []

    async def stream(lock):
        async with lock:
            for number in range(4):
                await asyncio.sleep(0)  # a cancellation would arrive here
                if checks:
                    lock.ensure_held()
                yield number

    async def main(redis):
        lock = Lock(redis, key, on_lost="cancel")
        async with aclosing(stream(lock)) as chunks:
            received.append(await asyncio.ensure_future(anext(chunks)))
            await redis.delete(key)
            assert not await lock.owned()  # finds the loss before the next renewal would
            with pytest.raises(LockLostError):
                while True:
                    received.append(await asyncio.ensure_future(anext(chunks)))

    run(main, any_server)
    assert received == expected


WORKFLOW = """
from temporalio import workflow

with workflow.unsafe.imports_passed_through():
    import activities

@workflow.defn
class Nightly:
    @workflow.run
    async def run(self): pass
"""
# A worker validates each workflow like this when it starts.
VALIDATE = """
import asyncio, sys
from temporalio import workflow
from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner

sys.path.insert(0, sys.argv[1])
from nightly import Nightly

async def main():
    SandboxedWorkflowRunner().prepare_workflow(workflow._Definition.must_from_class(Nightly))
    print("valid")

asyncio.run(main())
"""


@pytest.mark.slow
def test_a_temporal_workflow_can_pass_the_import_through(tmp_path):
    pytest.importorskip("temporalio")  # too large for the test requirements
    (tmp_path / "activities.py").write_text("import aioredlock_c, aioredlock_c.sync\n")
    (tmp_path / "nightly.py").write_text(WORKFLOW)
    assert run_clean(VALIDATE, tmp_path) == "valid\n"
