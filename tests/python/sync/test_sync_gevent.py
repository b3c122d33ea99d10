"""`aioredlock_c.sync.Lock` if gevent patches after the import. test_sync_patches.py has the other combinations."""

from __future__ import annotations

import pytest
from support.programs import run_program
from support.servers import Server

pytest.importorskip("gevent")

PROGRAM = """
import sys
import aioredlock_c.sync
from gevent import monkey; monkey.patch_all()
import asyncio, gevent, redis
from aioredlock_c import stats
from aioredlock_c.sync import Lock

client, key, count = redis.Redis(port=int(sys.argv[1])), sys.argv[2], [0]
common = Lock(client, key)

def work(lock):
    for _ in range(20):
        with lock or Lock(client, key):
            now = count[0]
            gevent.sleep(0.0005)
            count[0] = now + 1

def run_asyncio():
    for _ in range(5):
        asyncio.run(asyncio.sleep(0.01))

workers = [gevent.spawn(work, lock) for lock in [None, common] * 5]
gevent.joinall([*workers, gevent.spawn(run_asyncio)], raise_error=True)
assert count == [200]
with Lock(client, key, timeout=3, renew=True) as lock:
    while not stats(client)["renewals"]:
        gevent.sleep(0.01)
    lock.ensure_held()
"""


@pytest.mark.slow
@pytest.mark.mutual_exclusion
def test_greenlets_exclude_each_other_while_another_runs_asyncio(any_server: Server, key: str) -> None:
    done = run_program(PROGRAM, any_server.port, key, flags=("-W", "ignore"))
    assert (done.returncode, done.stderr) == (0, "")
