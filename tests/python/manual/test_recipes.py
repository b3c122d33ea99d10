"""The asyncio recipes of the manual, on a real server."""

from __future__ import annotations

import asyncio
import json
import re
from typing import Any

import pytest
from support import fixtures, pages
from support.fixtures import needs_cancel
from support.recipes import Programs
from support.servers import Server
from support.waiting import HANG_TIMEOUT, eventually

from aioredlock_c import Lock, LockNotAcquiredError

own_server, programs = fixtures.own_server, fixtures.programs


# ---- cache stampede, cron job ----


@pytest.mark.slow
@pytest.mark.mutual_exclusion
def test_a_missing_value_is_computed_once(programs: Programs) -> None:
    readers = [programs.recipe("cache.py") for _ in range(3)]
    assert [program.wait() for program in readers] == [0, 0, 0]
    lines = [line for program in readers for line in program.lines]
    assert sorted(lines) == ["1000 tasks read {b'1.99'}"] * 3 + ["computing"]


def test_each_process_takes_the_lock_of_a_missing_value_once(own_server: Server) -> None:
    import aioredlock_c

    async def main(module: Any) -> None:
        await module.main()
        assert aioredlock_c.stats(module.redis)["acquired"] == 1

    asyncio.run(main(pages.imported("cache.py", own_server.url)))


@pytest.mark.slow
@pytest.mark.wall_clock
def test_a_computation_that_hangs_lets_another_process_fill_the_cache(run, own_server):
    first, second = (pages.imported("cache.py", own_server.url) for _ in range(2))
    started, resumed = asyncio.Event(), asyncio.Event()

    def hasty_lock(*arguments, at_most=None, **options):
        return Lock(*arguments, at_most=at_most and 1, **options)

    async def hang():
        started.set()
        await resumed.wait()
        return b"late"

    async def main():
        async with first.redis, second.redis:
            hanging = asyncio.create_task(first.cached("prices", hang))
            await started.wait()
            reading = second.cached("prices", second.compute_prices)
            assert await asyncio.wait_for(reading, HANG_TIMEOUT) == b"1.99"
            resumed.set()
            assert await hanging == b"late"  # the loss is no error

    first.Lock = hasty_lock
    run(main)


@pytest.mark.slow
@pytest.mark.wall_clock
@needs_cancel
def test_a_cron_job_that_hangs_is_ended_and_done_by_the_next_machine(own_server: Server) -> None:
    first, second = (pages.imported("cron.py", own_server.url) for _ in range(2))
    steps = []

    async def main() -> None:
        started = asyncio.Event()

        async def hang(lock: Lock) -> None:
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.to_thread(own_server.admin().ping)  # cleanup that awaits
                steps.append("cancelled")

        async def succeed(lock: Lock) -> None:
            steps.append("done")

        first.job, first.JOB_TIMEOUT, second.job = hang, 1, succeed
        hanging = asyncio.create_task(first.main())
        await started.wait()
        await second.main()
        with pytest.raises(TimeoutError):
            await hanging

    asyncio.run(asyncio.wait_for(main(), 60))
    assert steps == ["cancelled", "done"]
    assert own_server.admin().exists("nightly:done") and not own_server.admin().exists("lock:nightly")


@pytest.mark.wall_clock
@needs_cancel
def test_a_cron_job_does_not_wait_forever(own_server: Server) -> None:
    own_server.admin().set("lock:nightly", "another machine")
    module = pages.imported("cron.py", own_server.url)
    module.WAIT_TIMEOUT = 0.05
    with pytest.raises(LockNotAcquiredError):
        asyncio.run(module.main())


@pytest.mark.slow
@pytest.mark.mutual_exclusion
@needs_cancel
def test_a_cron_job_is_done_on_one_machine(programs: Programs) -> None:
    machines = [programs.recipe("cron.py") for _ in range(3)]
    assert [machine.wait() for machine in machines] == [0, 0, 0]
    assert [line for machine in machines for line in machine.lines] == ["working"]


@pytest.mark.slow
@pytest.mark.wall_clock
@needs_cancel
def test_a_cron_job_that_crashed_is_done_by_the_next_machine(own_server: Server, programs: Programs) -> None:
    first = programs.recipe("cron.py")
    eventually(lambda: first.lines, 20)
    second = programs.recipe("cron.py")
    first.process.kill()
    own_server.admin().pexpire("lock:nightly", 1000)  # skip most of the lease
    assert second.wait() == 0
    assert second.lines == ["working"]


# ---- monitoring ----


def test_prometheus_gets_histograms_and_counters(own_server: Server) -> None:
    httpx = pytest.importorskip("httpx")
    pytest.importorskip("prometheus_client")

    async def main(module: Any) -> str:
        transport = httpx.ASGITransport(module.app)
        async with httpx.AsyncClient(transport=transport, base_url="http://test") as http:
            async with module.lifespan(module.app):
                assert (await http.post("/report")).json() == "done"
                for name in ("lock:user:1", "lock:user:2", "unlisted:1", "unlisted:2"):
                    async with Lock(module.redis, name):
                        pass
            metrics: str = (await http.get("/metrics/")).text
        await module.redis.aclose()
        return metrics

    module = pages.imported("prometheus.py", own_server.url)
    metrics = asyncio.run(main(module))
    module.stop_watching()
    assert 'lock_wait_seconds_count{kind="lock:report",outcome="acquired"} 1.0' in metrics
    assert 'lock_hold_seconds_count{kind="lock:report",outcome="released"} 1.0' in metrics
    assert 'lock_hold_seconds_count{kind="lock:user",outcome="released"} 2.0' in metrics
    assert set(re.findall('kind="(.*?)"', metrics)) == {"lock:report", "lock:user", "other"}
    assert "\nlocks_acquired_total 5.0" in metrics
    assert "\nlocks_held_now 0.0" in metrics


def test_spans_have_the_span_of_the_acquire_as_parent(programs: Programs) -> None:
    pytest.importorskip("opentelemetry.sdk")
    program = programs.recipe("tracing.py")
    assert program.wait() == 0
    spans, text, decoder = [], "\n".join(program.lines), json.JSONDecoder()
    while text.strip():
        span, end = decoder.raw_decode(text := text.lstrip())
        spans.append(span)
        text = text[end:]
    wait, hold, job = spans
    assert [wait["name"], hold["name"], job["name"]] == ["lock wait", "lock hold", "nightly job"]
    assert wait["parent_id"] == hold["parent_id"] == job["context"]["span_id"]
    assert hold["attributes"] == {"lock.key": "lock:nightly", "lock.outcome": "released"}
