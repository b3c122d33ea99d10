"""A process that runs one `Job` for each line of its input, with the aioredlock_c of its working directory.

It prints `[key, start, end]` whenever it sees that it holds a lock. `start` is read after acquire() has returned, and
`end` before is_locked() is called, so a slow machine can shorten an interval but never cause an overlap.
"""

from __future__ import annotations

import asyncio
import functools
import json
import logging
import os
import sys
import threading
import time
import traceback
from contextlib import suppress

import redis
import redis.asyncio
from support.looped import HOST

import aioredlock_c
import aioredlock_c.sync
from chaos.clock import now
from chaos.failover.jobs import GRACE, ISOLATED_USER, PRIMITIVES, SERVICE, Job, resolved

INTERVAL = 0.2  # seconds between two calls of is_locked(), and before another attempt
EXPECTED = redis.RedisError, redis.exceptions.RedisClusterException, aioredlock_c.LockError


@functools.cache
def client_for(library, protected, topology, ports, authority, isolated, thread):
    # On a slow machine, a short connect timeout would flood the gates with abandoned TLS handshakes.
    options = {"socket_timeout": 10, "socket_connect_timeout": 60}
    if authority:
        options |= {"ssl": True, "ssl_ca_certs": authority, "ssl_check_hostname": False}
    if isolated:
        options |= {"username": ISOLATED_USER, "password": "unused"}
    if topology == "sentinel":
        client = library.Sentinel([(HOST, port) for port in ports]).master_for(SERVICE, **options)
    elif topology == "cluster":
        nodes = [library.cluster.ClusterNode(HOST, port) for port in ports]
        client = library.RedisCluster(startup_nodes=nodes, **options)
    else:
        client = library.Redis(host=HOST, port=ports[0], **options)
    if protected:
        aioredlock_c.protect_locks(client, replicas=1, grace=GRACE)
    return client


async def take_turns(job: Job) -> None:
    api, library = (aioredlock_c.sync, redis) if job.form == "sync" else (aioredlock_c, redis.asyncio)
    sleep = asyncio.sleep if job.form == "asyncio" else time.sleep
    thread = threading.current_thread() if job.form == "blocked" else None  # each loop needs its own client
    settings = job.protected, job.topology, tuple(job.ports), job.authority, job.isolated
    turns = 0
    while turns < job.turns:
        try:
            lock = PRIMITIVES[job.primitive](api, client_for(library, *settings, thread), job.key, job.lease)
            if result := await resolved(lock.acquire()):
                held = lock if result is True else result
                start = end = now()
                while held.is_locked() and end < start + job.hold:
                    turns += end == start
                    os.write(1, f"{json.dumps([job.key, start, end])}\n".encode())  # atomic between threads
                    await resolved(sleep(INTERVAL))
                    end = now()
                await resolved(lock.release())
        except EXPECTED as error:
            logging.info("%s: %r", job.key, error)
        except Exception:
            traceback.print_exc()
            os._exit(1)
        await resolved(sleep(INTERVAL))


def run_in_thread(job: Job) -> None:
    if job.form == "blocked":
        asyncio.run(take_turns(job))
    else:
        with suppress(StopIteration):  # with a synchronous lock, the coroutine never suspends
            take_turns(job).send(None)


async def main() -> None:
    assert aioredlock_c._core.__file__.startswith(os.getcwd()), aioredlock_c._core.__file__
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    tasks = []
    while line := await asyncio.to_thread(sys.stdin.readline):
        job = Job(**json.loads(line))
        if job.form == "asyncio":
            tasks.append(asyncio.create_task(take_turns(job)))
        else:
            threading.Thread(target=run_in_thread, args=[job], daemon=True).start()
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main())
