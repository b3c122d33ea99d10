"""The programs of docs/recipes, run as their readers run them, on a real server."""

from __future__ import annotations

import asyncio
import importlib.util
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import redis.exceptions
from support.programs import environment
from support.proxied import proxy_before
from support.servers import Server, found_binaries, running_server
from support.waiting import aeventually, eventually

from aioredlock_c import LockNotAcquiredError

RECIPES = Path(__file__).resolve().parents[3] / "docs/recipes"

pytestmark = pytest.mark.skipif(sys.version_info < (3, 11), reason='on_lost="cancel" needs Python 3.11')


@pytest.fixture
def server() -> Iterator[Server]:
    """One of its own: the recipes' keys have plain names."""
    with running_server(next(iter(found_binaries()))) as server:
        yield server


class Program:
    """A recipe that runs; `lines` is what it has printed so far."""

    def __init__(self, name: str, url: str, log: Path) -> None:
        self._log = log
        with log.open("w") as output:
            command = [sys.executable, "-W", "error", str(RECIPES / name)]
            self.process = subprocess.Popen(
                command,
                env=environment(REDIS_URL=url),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

    @property
    def lines(self) -> list[str]:
        return self._log.read_text().splitlines()

    def ends(self) -> int:
        return self.process.wait(90)


Start = Callable[..., Program]


@pytest.fixture
def start(server: Server, tmp_path: Path) -> Iterator[Start]:
    running: list[Program] = []

    def start(name: str, url: str = server.url) -> Program:
        running.append(Program(name, url, tmp_path / str(len(running))))
        return running[-1]

    yield start
    for program in running:
        program.process.kill()
        program.process.wait()


@contextmanager
def imported(name: str, server: Server) -> Iterator[Any]:
    """A recipe as a module, its client being one of this server."""
    spec = importlib.util.spec_from_file_location(name, RECIPES / f"{name}.py")
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(os.environ, "REDIS_URL", server.url)
        spec.loader.exec_module(module)
    yield module


# ---- FastAPI ----


def test_an_endpoint_answers_409_when_busy_and_503_when_the_lock_is_lost(server: Server) -> None:
    httpx = pytest.importorskip("httpx")
    pytest.importorskip("fastapi")

    async def main(module: Any) -> None:
        transport = httpx.ASGITransport(module.app)
        async with httpx.AsyncClient(transport=transport, base_url="http://test") as http:
            first = asyncio.create_task(http.post("/report"))
            await aeventually(lambda: server.admin().exists("report"))
            assert (await http.post("/report")).status_code == 409
            assert (await first).json() == {"report": "done"}
            assert not server.admin().exists("report")

            lost = asyncio.create_task(http.post("/report"))
            await aeventually(lambda: server.admin().exists("report"))
            server.admin().set("report", "somebody else")
            assert (await lost).status_code == 503
            server.admin().delete("report")

            server.stop()
            assert (await http.post("/report")).status_code == 503
        await module.redis.aclose()

    with imported("fastapi_lock", server) as module:
        asyncio.run(main(module))


def test_the_errors_of_an_endpoint_are_its_own(server: Server) -> None:
    """They are none of its lock's, also where they look like them."""
    httpx = pytest.importorskip("httpx")
    fastapi = pytest.importorskip("fastapi")

    async def main(module: Any) -> None:
        async def broken() -> None:
            raise errors.pop()

        locked = [fastapi.Depends(module.report_lock, scope="function")]
        module.app.post("/broken", dependencies=locked)(broken)
        errors = [redis.exceptions.ConnectionError("of a query"), LockNotAcquiredError("of another lock")]
        async with httpx.AsyncClient(
            transport=httpx.ASGITransport(module.app), base_url="http://test"
        ) as http:
            while errors:
                with pytest.raises(type(errors[-1]), match="^of a"):
                    await http.post("/broken")
                assert not server.admin().exists("report")
        await module.redis.aclose()

    with imported("fastapi_lock", server) as module:
        asyncio.run(main(module))


# ---- a leader ----


def leaders(programs: list[Program]) -> list[Program]:
    """Those that lead, which they print each second, while one prints it twice."""
    before = [len(program.lines) for program in programs]

    def printed() -> list[int]:
        return [
            program.lines[count:].count("leading") for program, count in zip(programs, before, strict=True)
        ]

    eventually(lambda: max(printed()) >= 2, 20)
    return [program for program, count in zip(programs, printed(), strict=True) if count]


@pytest.mark.mutual_exclusion
def test_one_replica_leads_and_hands_over_on_sigterm(start: Start) -> None:
    replicas = [start("leader.py") for _ in range(3)]
    eventually(lambda: any(replica.lines for replica in replicas), 20)
    [leader] = leaders(replicas)
    replicas.remove(leader)
    leader.process.send_signal(signal.SIGTERM)
    assert leader.ends() == 0
    eventually(lambda: any(replica.lines for replica in replicas), 6)
    assert len(leaders(replicas)) == 1
    for replica in replicas:
        replica.process.send_signal(signal.SIGTERM)
    assert [replica.ends() for replica in replicas] == [0, 0]


def test_a_leader_is_found_again_after_an_outage(server: Server, start: Start) -> None:
    with proxy_before(server) as proxy:
        replicas = [start("leader.py", proxy.url) for _ in range(2)]
        eventually(lambda: any(replica.lines for replica in replicas), 20)
        assert len(leaders(replicas)) == 1
        proxy.refuse()
        proxy.cut()
        time.sleep(1)
        server.admin().flushall()  # the server comes back without its data
        before = [len(replica.lines) for replica in replicas]
        proxy.accept()
        eventually(lambda: any("leading" in r.lines[n:] for r, n in zip(replicas, before, strict=True)), 10)
        eventually(lambda: len(leaders(replicas)) == 1, 10)


# ---- the others ----


@pytest.mark.mutual_exclusion
def test_a_missing_value_is_computed_once(start: Start) -> None:
    programs = [start("cache.py") for _ in range(3)]
    assert [program.ends() for program in programs] == [0, 0, 0]
    lines = [line for program in programs for line in program.lines]
    assert sorted(lines) == ["100 tasks read {b'1.99'}"] * 3 + ["computing"]


def test_each_process_takes_the_lock_of_a_missing_value_once(server: Server) -> None:
    import aioredlock_c

    async def main(module: Any) -> None:
        await module.main()
        assert aioredlock_c.stats(module.redis)["acquired"] == 1

    with imported("cache", server) as module:
        asyncio.run(main(module))


def test_a_long_job_stops_when_its_lock_is_lost(server: Server, start: Start) -> None:
    job = start("long_job.py")
    eventually(lambda: job.lines, 20)
    server.admin().set("import-orders", "somebody else")
    assert job.ends() == 1
    assert job.lines[-1] == "stopped: lock 'import-orders' was lost: somebody else has taken it"


def test_a_long_job_ends_on_sigterm_and_frees_its_lock(server: Server, start: Start) -> None:
    job = start("long_job.py")
    eventually(lambda: job.lines, 20)
    job.process.send_signal(signal.SIGTERM)
    assert job.ends() == 1
    assert job.lines[-1] == "stopped by SIGTERM"
    assert not server.admin().exists("import-orders")


@pytest.mark.wall_clock
def test_a_cron_job_that_hangs_ends_and_frees_its_lock(server: Server) -> None:
    with imported("cron", server) as module:
        module.LIMIT = 0.05
        with pytest.raises(TimeoutError):
            asyncio.run(module.main())
    assert not server.admin().exists("nightly", "nightly:done")


@pytest.mark.wall_clock
def test_a_cron_job_does_not_wait_for_ever(server: Server) -> None:
    server.admin().set("nightly", "another machine")
    with imported("cron", server) as module:
        module.PATIENCE = 0.05
        with pytest.raises(LockNotAcquiredError):
            asyncio.run(module.main())


@pytest.mark.mutual_exclusion
def test_a_cron_job_is_done_on_one_machine(start: Start) -> None:
    machines = [start("cron.py") for _ in range(3)]
    assert [machine.ends() for machine in machines] == [0, 0, 0]
    assert [line for machine in machines for line in machine.lines] == ["working"]


@pytest.mark.wall_clock
def test_a_cron_job_that_crashed_is_done_by_the_next_machine(server: Server, start: Start) -> None:
    first = start("cron.py")
    eventually(lambda: first.lines, 20)
    second = start("cron.py")
    first.process.kill()
    server.admin().pexpire("nightly", 1000)  # of the 10 s for which the lease of a dead process lasts
    assert second.ends() == 0
    assert second.lines == ["working"]


def test_every_recipe_is_on_a_page_and_tried() -> None:
    pages = "".join(page.read_text() for page in RECIPES.parent.glob("*.rst"))
    tests = "".join(test.read_text() for test in Path(__file__).parents[1].rglob("test_*.py"))
    for recipe in RECIPES.glob("*.py"):
        assert f"recipes/{recipe.name}" in pages
        assert re.search(rf'["/]{recipe.stem}(\.py)?"', tests)


# ---- monitoring ----


def test_prometheus_gets_histograms_and_counters(server: Server) -> None:
    httpx = pytest.importorskip("httpx")
    pytest.importorskip("prometheus_client")

    async def main(module: Any) -> str:
        transport = httpx.ASGITransport(module.app)
        async with httpx.AsyncClient(transport=transport, base_url="http://test") as http:
            assert (await http.post("/report")).json() == "done"
            metrics: str = (await http.get("/metrics/")).text
        await module.redis.aclose()
        return metrics

    with imported("prometheus", server) as module:
        metrics = asyncio.run(main(module))
        module.stop()
    assert 'lock_wait_seconds_count{key="report",outcome="acquired"} 1.0' in metrics
    assert 'lock_hold_seconds_count{key="report",outcome="released"} 1.0' in metrics
    assert "\nlocks_acquired_total 1.0" in metrics
    assert "\nlocks_held_now 0.0" in metrics


def test_spans_have_the_span_of_the_acquire_as_parent(start: Start) -> None:
    pytest.importorskip("opentelemetry.sdk")
    program = start("tracing.py")
    assert program.ends() == 0
    spans, text, decoder = [], "\n".join(program.lines), json.JSONDecoder()
    while text.strip():
        span, end = decoder.raw_decode(text := text.lstrip())
        spans.append(span)
        text = text[end:]
    wait, hold, job = spans
    assert [wait["name"], hold["name"], job["name"]] == ["lock wait", "lock hold", "nightly job"]
    assert wait["parent_id"] == hold["parent_id"] == job["context"]["span_id"]
    assert hold["attributes"] == {"lock.key": "nightly", "lock.outcome": "released"}
