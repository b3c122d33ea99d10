"""The table of `stats()` and the Prometheus recipe of docs/operations/monitoring.md, with real workers."""

import os
import re
import signal
from contextlib import suppress

import psutil
import pytest
from support import fixtures, pages
from support.servers import HOST, free_port
from support.waiting import eventually

from aioredlock_c import stats

own_server, programs = fixtures.own_server, fixtures.programs
httpx = pytest.importorskip("httpx")

TIMEOUT = 60  # seconds for an event that must occur
# The recipe, with two more endpoints.
APPLICATION = """
import os
from prometheus import Lock, app, redis

held = []

@app.get("/pid")
async def pid():
    return os.getpid()

@app.post("/hold")
async def hold():
    held.append(Lock(redis, f"lock:user:{os.getpid()}"))
    return await held[-1].acquire()
"""
# Runs the application on a second event loop while the first is open, and on a third after both have closed.
SEVERAL_LOOPS = """
import asyncio
from prometheus import REGISTRY, Lock, app, lifespan, redis

def show():
    print(*(REGISTRY.get_sample_value(name) for name in ("locks_acquired_total", "locks_held_now")))

async def serve(times):
    async with lifespan(app):
        for _ in range(times):
            async with Lock(redis, "lock:report"):
                pass
    show()

async def first():
    async with lifespan(app), Lock(redis, "lock:user:1"):
        await asyncio.to_thread(asyncio.run, serve(5))
    show()

asyncio.run(first())
asyncio.run(serve(2))
"""


def test_one_table_has_every_key_of_stats(any_server):
    _, *rows = pages.Page("docs/operations/monitoring.md").table("In `stats()`")
    listed = [name for row in rows for name in re.findall(r"`(\w+)`", row[0])]
    assert sorted(listed) == sorted(stats(any_server.admin()))


def connect_to_each_worker(url, count):
    """Return an HTTP client for each worker's process ID. A connection that is kept alive stays with its worker."""
    clients = {}

    def has_all():
        client = httpx.Client(base_url=url, trust_env=False, limits=httpx.Limits(keepalive_expiry=None))
        with suppress(httpx.TransportError):
            if clients.setdefault(client.get("/pid").json(), client) is client:
                return len(clients) == count
        client.close()
        return False

    eventually(has_all, TIMEOUT)
    return clients


def sample(client, name):
    (value,) = re.findall(rf"^{re.escape(name)} (\S+)$", client.get("/metrics/").text, re.MULTILINE)
    return float(value)


@pytest.fixture
def serve(programs, tmp_path, monkeypatch):
    """Start uvicorn, and return a client for each of its workers."""
    pytest.importorskip("prometheus_client")
    started, clients = [], {}

    def start(workers):
        (tmp_path / "service.py").write_text(APPLICATION)
        if workers > 1:
            (folder := tmp_path / "metrics").mkdir()
            monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(folder))
        port = free_port()
        options = f"--host {HOST} --port {port} --workers {workers} --timeout-keep-alive 600"
        started.append(programs.python("-m", "uvicorn", "service:app", *options.split()))
        clients.update(connect_to_each_worker(f"http://{HOST}:{port}", workers))
        return clients

    yield start
    for client in clients.values():
        client.close()
    for program in started:  # the workers would outlive their supervisor
        supervisor = psutil.Process(program.process.pid)
        supervisor.suspend()
        for child in supervisor.children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                child.kill()


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
def test_every_worker_reports_the_sum_of_all(serve, own_server, workers):
    clients = list(serve(workers).values())
    for number in range(25):
        assert clients[number % workers].post("/report").json() == "done"
    for client in clients:
        eventually(lambda client=client: sample(client, "locks_acquired_total") == 25, TIMEOUT)
        assert sample(client, 'lock_hold_seconds_count{kind="lock:report",outcome="released"}') == 25
        eventually(lambda client=client: sample(client, "locks_held_now") == 0, TIMEOUT)

    for client in clients:
        assert client.post("/hold").json()
    own_server.admin().client_kill_filter(_type="pubsub")  # a reconnect has no event
    eventually(lambda: sample(clients[0], "locks_reconnects_total") == workers, TIMEOUT)
    eventually(lambda: all(sample(client, "locks_held_now") == workers for client in clients), TIMEOUT)


@pytest.mark.slow
def test_a_killed_worker_leaves_its_counts_but_not_its_gauges(serve):
    (pid, killed), (_, survivor) = serve(2).items()
    assert killed.post("/hold").json()
    eventually(lambda: sample(survivor, "locks_held_now") == 1, TIMEOUT)
    os.kill(pid, signal.SIGKILL)
    eventually(lambda: sample(survivor, "locks_held_now") == 0, TIMEOUT)
    assert sample(survivor, "locks_acquired_total") == 1


@pytest.mark.slow
def test_the_locks_of_all_event_loops_are_counted_once(programs):
    pytest.importorskip("prometheus_client")
    program = programs.script(SEVERAL_LOOPS)
    assert program.wait() == 0, program.output
    assert [line for line in program.lines if line[:1].isdigit()] == ["6.0 1.0", "6.0 0.0", "8.0 0.0"]
