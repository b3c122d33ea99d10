"""Real RQ workers. Each job runs in a forked process, which ends with `os._exit` right after the job."""

import contextlib
import itertools
import subprocess
import sys
import time

import pytest
import redis
import redis.asyncio
import rq
from support.exclusion import assert_exclusive
from support.programs import environment
from support.servers import HOST, running_server

import aioredlock_c
from aioredlock_c import sync

WORKERS, JOBS = 3, 9
HOLD = 0.3  # seconds; most releases of such a hold leave a gap for polling clients
MAX_HAND_OVER = 2.5  # seconds; a stalled waiter needs at least 4


def work(asked_at):
    entered_at = time.monotonic()
    time.sleep(HOLD)
    return entered_at, time.monotonic(), asked_at


def sync_job(port):
    asked_at = time.monotonic()
    with sync.Lock(redis.Redis(HOST, port), "report"):
        return work(asked_at)


async def async_job(port):
    asked_at = time.monotonic()
    async with aioredlock_c.Lock(redis.asyncio.Redis(host=HOST, port=port), "report"):
        return work(asked_at)


@pytest.mark.slow
@pytest.mark.wall_clock
@pytest.mark.parametrize("job", ["sync_job", "async_job"])
def test_jobs_take_turns_without_stalls(any_server, job):
    with (
        running_server(any_server.kind) as server,
        redis.Redis(HOST, server.port, socket_timeout=None) as client,
    ):
        queue = rq.Queue(connection=client)
        jobs = [queue.enqueue(f"frameworks.test_rq.{job}", server.port) for _ in range(JOBS)]
        command = [sys.executable, "-m", "rq.cli", "worker", "-u", f"redis://{HOST}:{server.port}"]
        with contextlib.ExitStack() as stack:
            for _ in range(WORKERS):
                stack.callback(stack.enter_context(subprocess.Popen(command, env=environment())).kill)
            results = [each.latest_result(timeout=60) for each in jobs]
        assert all(result.type is result.Type.SUCCESSFUL for result in results)
        visits = sorted(result.return_value for result in results)
        changes = [(earlier[1], later[0]) for earlier, later in itertools.pairwise(visits)]
        assert_exclusive(all(left_at <= entered_at for left_at, entered_at in changes))
        assert len({result.worker_name for result in results}) > 1
        for turn, (left_at, entered_at) in enumerate(changes, 1):
            # Each job imports this module first, so the lock may have been free before anyone asked for it.
            first_asked_at = min(asked_at for _, _, asked_at in visits[turn:])
            assert entered_at - max(left_at, first_asked_at) < MAX_HAND_OVER
        assert not server.admin().exists("report")
