"""`locked(limit=N)` across real processes: Celery workers, and FastAPI under uvicorn."""

import signal
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from support import fixtures
from support.servers import HOST
from support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.mutual_exclusion]

own_server, programs = fixtures.own_server, fixtures.programs


# The work of a call. It records how many calls run with it, and lasts until the test opens its customer's gate.
WORK = """
import os, redis
admin = redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=120)

def work(customer):
    admin.rpush(f"seen:{customer}", admin.incr(f"running:{customer}"))
    admin.brpoplpush(f"gate:{customer}", f"gate:{customer}", 100)
    admin.decr(f"running:{customer}")
    admin.incr(f"done:{customer}")
"""


def seen(admin, customer):
    return [int(count) for count in admin.lrange(f"seen:{customer}", 0, -1)]


def finish(admin, customer, calls):
    admin.rpush(f"gate:{customer}", "open")
    eventually(lambda: admin.get(f"done:{customer}") == str(calls), 90)


CELERY_APP = f"""{WORK}
import celery_limit
from celery_limit import app

celery_limit.print = lambda text: work(text.split()[-1])
"""


def test_celery_workers(own_server, programs, tmp_path):
    """The backlog of one customer is retried, and leaves a process free for another customer."""
    celery = pytest.importorskip("celery")
    admin = own_server.admin()
    (tmp_path / "exports.py").write_text(CELERY_APP)
    command = "-m celery -A exports worker -l INFO --without-mingle --without-gossip"
    workers = [programs.python(*command.split(), "-c", "3", "-n", name) for name in ("first", "second")]
    try:
        eventually(lambda: all(" ready." in worker.output for worker in workers), 90)
        with celery.Celery(broker=own_server.url, set_as_current=False) as client:

            def send(customer):
                client.send_task("celery_limit.export", [customer])

            for _ in range(7):  # more than the workers have processes
                send("big")
            eventually(lambda: len(seen(admin, "big")) >= 2, 90)
            eventually(lambda: any("LockNotAcquiredError" in worker.output for worker in workers), 90)
            send("small")
            finish(admin, "small", 1)
        assert sorted(seen(admin, "big")) == [1, 2]
        finish(admin, "big", 7)
        assert max(seen(admin, "big")) == 2
        eventually(lambda: not admin.keys("lock:*"), 60)
    finally:
        admin.rpush("gate:big", "open")
        for worker in workers:
            worker.process.send_signal(signal.SIGTERM)
        for worker in workers:
            worker.wait()


FASTAPI_APP = f"""{WORK}
import asyncio, socket
import redis.asyncio, uvicorn
from fastapi import FastAPI
from aioredlock_c import locked, sync

app, async_client = FastAPI(), redis.asyncio.Redis.from_url(os.environ["REDIS_URL"])

@app.post("/wait/{{customer}}")
@locked(async_client, "lock:export:{{customer}}", limit=2)
async def wait(customer: str) -> str:
    await asyncio.to_thread(work, customer)
    return "exported"

@app.post("/thread/{{customer}}")
@sync.locked(admin, "lock:export:{{customer}}", limit=2)
def thread(customer: str) -> str:
    work(customer)
    return "exported"

@app.post("/skip/{{customer}}")
@locked(async_client, "lock:export:{{customer}}", limit=2, skip=True, default="busy")
async def skip(customer: str) -> str:
    return "exported"

listener = socket.create_server(("{HOST}", 0))
print(listener.getsockname()[1], flush=True)
uvicorn.Server(uvicorn.Config(app, log_config=None)).run([listener])
"""


def test_fastapi_processes(own_server, programs):
    """Two processes, each with an `async def` and a `def` endpoint, share the limit."""
    admin = own_server.admin()
    apps = [programs.python("-c", FASTAPI_APP) for _ in range(2)]
    eventually(lambda: all(app.output.endswith("\n") for app in apps), 90)
    urls = [f"http://{HOST}:{int(app.output)}" for app in apps]

    with httpx.Client(timeout=120, trust_env=False) as client, ThreadPoolExecutor(8) as pool:
        try:
            paths = [f"{url}/{route}/big" for url in urls for route in ("wait", "thread")] * 2
            responses = pool.map(client.post, paths)
            eventually(lambda: len(seen(admin, "big")) >= 2 and admin.keys("lock:*:arl-queue"), 90)
            for url in urls:
                assert client.post(f"{url}/skip/big").json() == "busy"
                assert client.post(f"{url}/skip/small").json() == "exported"
            assert len(seen(admin, "big")) == 2
        finally:
            finish(admin, "big", len(paths))
        assert [response.json() for response in responses] == ["exported"] * len(paths)
    assert max(seen(admin, "big")) == 2
    eventually(lambda: not admin.exists("lock:export:big:permit-1", "lock:export:big:permit-2"), 60)
