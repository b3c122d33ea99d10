"""The asyncio recipes of the manual, on a real server."""

from __future__ import annotations

import asyncio
import json
import re
import sys
from collections.abc import AsyncIterator
from typing import Any

import pytest
from support import fixtures, pages
from support.recipes import Programs
from support.servers import Server
from support.waiting import aeventually, eventually

from aioredlock_c import Lock, LockNotAcquiredError

own_server, programs = fixtures.own_server, fixtures.programs

needs_cancel = pytest.mark.skipif(sys.version_info < (3, 11), reason='on_lost="cancel" needs Python 3.11')


# ---- FastAPI ----


@pytest.mark.slow
@needs_cancel
def test_an_endpoint_answers_409_when_busy_and_503_when_the_lock_is_lost(own_server: Server) -> None:
    httpx = pytest.importorskip("httpx")
    pytest.importorskip("fastapi")

    async def main(module: Any) -> None:
        transport = httpx.ASGITransport(module.app)
        async with httpx.AsyncClient(transport=transport, base_url="http://test") as http:
            first = asyncio.create_task(http.post("/users/1/report"))
            await aeventually(lambda: own_server.admin().keys("lock:reports:permit-?"))
            assert (await http.post("/users/1/report")).status_code == 409
            assert (await http.post("/users/2/report")).json() == {"report": "done"}
            assert (await first).json() == {"report": "done"}
            assert not own_server.admin().keys("lock:*")

            lost = asyncio.create_task(http.post("/users/1/report"))
            await aeventually(lambda: own_server.admin().exists("lock:user:1"))
            own_server.admin().set("lock:user:1", "somebody else")
            assert (await lost).status_code == 503
            own_server.admin().delete("lock:user:1")

            own_server.stop()
            assert (await http.post("/users/1/report")).status_code == 503
        await module.redis.aclose()

    asyncio.run(main(pages.imported("fastapi_lock.py", own_server.url)))


@needs_cancel
def test_a_dependency_with_function_scope_turns_a_loss_into_503(own_server: Server) -> None:
    """Whether the loss cancels the endpoint, or only the release finds it. Other errors propagate."""
    httpx = pytest.importorskip("httpx")
    fastapi = pytest.importorskip("fastapi")

    async def main(module: Any) -> None:
        async def report_lock() -> AsyncIterator[Lock]:
            async with Lock(module.redis, "lock:report", on_lost="cancel") as lock:
                yield lock

        held = fastapi.Depends(report_lock, scope="function")

        async def endless(lock: Lock = held) -> None:
            own_server.admin().delete("lock:report")
            await lock.owned()  # finds the loss before the next renewal would
            await asyncio.Event().wait()

        async def unaware(lock: Lock = held) -> None:
            own_server.admin().delete("lock:report")

        async def broken(lock: Lock = held) -> None:
            raise KeyError("of the endpoint")

        for endpoint in (endless, unaware, broken):
            module.app.post(f"/{endpoint.__name__}")(endpoint)
        transport = httpx.ASGITransport(module.app)
        async with httpx.AsyncClient(transport=transport, base_url="http://test") as http:
            assert (await asyncio.wait_for(http.post("/endless"), 30)).status_code == 503
            assert (await http.post("/unaware")).status_code == 503
            with pytest.raises(KeyError, match="of the endpoint"):
                await http.post("/broken")
            assert not own_server.admin().exists("lock:report")
        await module.redis.aclose()

    asyncio.run(main(pages.imported("fastapi_lock.py", own_server.url)))


# ---- cache stampede, scheduled job ----


@pytest.mark.slow
@pytest.mark.mutual_exclusion
def test_a_missing_value_is_computed_once(programs: Programs) -> None:
    readers = [programs.recipe("cache.py") for _ in range(3)]
    assert [program.wait() for program in readers] == [0, 0, 0]
    lines = [line for program in readers for line in program.lines]
    assert sorted(lines) == ["100 tasks read {b'1.99'}"] * 3 + ["computing"]


def test_each_process_takes_the_lock_of_a_missing_value_once(own_server: Server) -> None:
    import aioredlock_c

    async def main(module: Any) -> None:
        await module.main()
        assert aioredlock_c.stats(module.redis)["acquired"] == 1

    asyncio.run(main(pages.imported("cache.py", own_server.url)))


@pytest.mark.wall_clock
@needs_cancel
def test_a_cron_job_that_hangs_ends_and_frees_its_lock(own_server: Server) -> None:
    module = pages.imported("cron.py", own_server.url)
    module.JOB_TIMEOUT = 0.05
    with pytest.raises(TimeoutError):
        asyncio.run(module.main())
    assert not own_server.admin().exists("lock:nightly", "nightly:done")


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
