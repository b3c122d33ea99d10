"""The recipes for Celery, RQ and AWS Lambda, and the guide's advice on lock order."""

import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest
import redis
import rq
from support import fixtures, pages
from support.exclusion import assert_exclusive, assert_waits
from support.waiting import eventually

from aioredlock_c import sync

own_server, programs = fixtures.own_server, fixtures.programs


# Two shops hang after their first page, so that their tasks cannot finish before a time limit ends them.
HANGING_SHOPS = """
import os, signal, time
import celery_task
from celery_task import app

def report(text):
    print(text)
    if text.startswith("two"):
        time.sleep(60)
    if text.startswith("three"):
        os.kill(os.getpid(), signal.SIGSTOP)  # so that only the hard limit can end it

celery_task.print = report
"""


@pytest.mark.slow
@pytest.mark.wall_clock
def test_celery_task(own_server, programs, tmp_path):
    """A soft time limit releases the lock. A hard one, or a killed process, leaves it to expire."""
    celery = pytest.importorskip("celery")
    admin = own_server.admin()
    (tmp_path / "hanging_shops.py").write_text(HANGING_SHOPS)
    worker = programs.python("-m", "celery", "-A", "hanging_shops", "worker", "-c", "3", "-l", "INFO")
    try:
        client = celery.Celery(broker=own_server.url)
        for _ in range(3):
            client.send_task("celery_task.import_orders", ["one"])
        eventually(lambda: worker.output.count("one page 4") == 3, 40)
        assert_exclusive("".join(re.findall(r"one page (\d)", worker.output)) == "01234" * 3)

        client.send_task("celery_task.import_orders", ["two"], soft_time_limit=1)
        eventually(lambda: "SoftTimeLimitExceeded" in worker.output, 20)
        assert "two page 0" in worker.output
        eventually(lambda: not admin.exists("lock:import:two"), 2)

        pool = psutil.Process(worker.process.pid).children()
        client.send_task("celery_task.import_orders", ["three"], soft_time_limit=2, time_limit=2.5)
        eventually(lambda: "Hard time limit (2.5s) exceeded" in worker.output, 20)
        eventually(lambda: not all(process.is_running() for process in pool), 20)
        assert 0 < admin.pttl("lock:import:three") <= 10_000

        client.send_task("celery_task.import_orders", ["four"])
        eventually(lambda: "four page 0" in worker.output, 20)
        for process in psutil.Process(worker.process.pid).children():
            process.kill()
        assert admin.pexpire("lock:import:four", 100)  # skip the rest of the lease
        eventually(lambda: "four page 4" in worker.output, 20)  # Celery has redelivered the task
    finally:
        worker.process.send_signal(signal.SIGTERM)
        worker.wait()


# The recipe's job, whose work reports the locks that are held, and then hangs until RQ's alarm.
OBSERVED_JOBS = """
import os, signal, time, types
import jobs

def import_orders(shop):
    def work(_):
        jobs.redis.rpush("held", *jobs.redis.keys(f"lock:*:{shop}"))
        signal.alarm(1)
        time.sleep(600)

    jobs.redis.set(f"pid:{shop}", os.getpid())
    jobs.time = types.SimpleNamespace(sleep=work)
    return jobs.import_orders(shop)
"""


@pytest.mark.slow
@pytest.mark.wall_clock
def test_rq_job(own_server, programs, tmp_path):
    """RQ's job_timeout ends a wait, and releases the lock of a job that hangs.

    The test decides when RQ's alarm rings, because an import that is still running may swallow its exception.
    """
    admin = own_server.admin()
    (tmp_path / "observed_jobs.py").write_text(OBSERVED_JOBS)
    with redis.Redis.from_url(own_server.url) as client, sync.Lock(client, "lock:import:busy"):
        queue = rq.Queue(connection=client)
        plain = queue.enqueue("jobs.import_orders", "north")
        waiting = queue.enqueue("observed_jobs.import_orders", "busy", job_timeout=600)
        hanging = queue.enqueue("observed_jobs.import_orders", "south", job_timeout=600)
        worker = programs.python("-m", "rq.cli", "worker", "--burst", "--url", own_server.url)
        eventually(lambda: admin.type("lock:import:busy:arl-queue") == "list", 90)
        os.kill(int(admin.get("pid:busy")), signal.SIGALRM)
        assert worker.wait() == 0, worker.output
        assert not admin.exists("lock:import:north", "lock:import:south")  # most of the lease would be left
        assert admin.type("lock:import:busy:arl-queue") != "list"
        assert admin.lrange("held", 0, -1) == ["lock:import:south"]
        assert plain.return_value() == "imported north"
        for job in waiting, hanging:
            assert "JobTimeoutException" in job.latest_result().exc_string.strip().splitlines()[-1]


@pytest.mark.slow
@pytest.mark.wall_clock
def test_lambda_handler(own_server):
    """Lambda passes the event and the context by position."""
    admin, module = own_server.admin(), pages.imported("handler.py", own_server.url)
    with module.redis, redis.Redis.from_url(own_server.url) as other, ThreadPoolExecutor(1) as pool:
        with sync.Lock(other, "lock:order:7") as lock:
            waiting = pool.submit(module.handler, {"order": "7"}, object())
            eventually(lambda: waiting.done() or admin.type("lock:order:7:arl-queue") == "list", 30)
            connections = admin.info()["total_connections_received"]
            assert module.handler({"order": "8"}, object()) == "shipped 8"
            assert_waits(waiting, lock)
            assert admin.info()["total_connections_received"] == connections
        assert waiting.result(30) == "shipped 7"
    assert not admin.exists("lock:order:7", "lock:order:8")


# Acquires two locks, and pauses after the first until stdin is closed.
TWO_LOCKS = """
import os, sys
from redis import Redis
from aioredlock_c.sync import Lock

redis = Redis.from_url(os.environ["REDIS_URL"])
wait_timeout, first, second = sys.argv[1:]
with Lock(redis, first):
    print("acquired", first, flush=True)
    sys.stdin.read()
    with Lock(redis, second, blocking_timeout=float(wait_timeout)):
        print("acquired", second, flush=True)
"""


@pytest.mark.slow
def test_sorted_locks_do_not_deadlock(own_server, programs):
    first = programs.script(TWO_LOCKS, "30", "lock:east", "lock:west")
    eventually(lambda: first.lines, 30)
    second = programs.script(TWO_LOCKS, "30", "lock:east", "lock:west")
    eventually(lambda: second.lines or own_server.admin().exists("lock:east:arl-queue"), 30)
    assert second.lines == []  # it holds nothing while it waits
    assert (first.wait(), second.wait()) == (0, 0)
    assert first.lines == second.lines == ["acquired lock:east", "acquired lock:west"]


@pytest.mark.slow
@pytest.mark.wall_clock
def test_unsorted_locks_deadlock_until_one_wait_times_out(own_server, programs):
    patient = programs.script(TWO_LOCKS, "60", "lock:east", "lock:west")
    impatient = programs.script(TWO_LOCKS, "0.2", "lock:west", "lock:east")
    eventually(lambda: patient.lines and impatient.lines, 30)
    patient.process.stdin.close()
    eventually(lambda: own_server.admin().exists("lock:west:arl-queue"), 30)
    assert impatient.wait() == 1
    assert re.search("LockNotAcquiredError: .*'lock:east'", impatient.lines[-1])
    assert patient.wait() == 0
    assert patient.lines[-1] == "acquired lock:west"
