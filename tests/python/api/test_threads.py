"""Threads share locks, also without the GIL. A separate process runs them, because a bug would crash it."""

from __future__ import annotations

import sysconfig

import pytest
from support.programs import run_program
from support.servers import Server

# Each thread acquires locks on a busy event loop, reads their state, and drops them while they are held. It also runs
# its own loops, uses synchronous locks, and forks.
PROGRAM = """
import asyncio, logging, os, sys, warnings

import redis, redis.asyncio
from aioredlock_c import Lock, stats, sync

HOST, PORT, KEY, ROUNDS = sys.argv[1], int(sys.argv[2]), sys.argv[3], int(sys.argv[4])
logging.disable()
warnings.simplefilter("ignore", ResourceWarning)  # about the dropped locks
warnings.simplefilter("ignore", DeprecationWarning)  # about forking with threads
blocking = redis.Redis(host=HOST, port=PORT)
inside = []

def enter():
    inside.append(1)
    assert len(inside) == 1
    inside.pop()

async def take_turns():
    async with redis.asyncio.Redis(host=HOST, port=PORT) as client, Lock(client, KEY):
        enter()

async def acquire(locks):
    assert all(await asyncio.gather(*(lock.acquire() for lock in locks)))

def use(client, loop, number):
    for turn in range(ROUNDS):
        locks = [Lock(client, f"{KEY}-{number}-{turn}-{n}") for n in range(100)]
        asyncio.run_coroutine_threadsafe(acquire(locks), loop).result()
        assert all(lock.is_locked() and lock.uuid() for lock in locks)
        locks.clear()
        asyncio.run(take_turns())
        with sync.Lock(blocking, KEY):
            enter()
        assert stats(client)["lost"] == 0
        if turn % 2 == 0:
            child = os.fork()  # while another thread may be in the middle of a call
            if child == 0:
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0

async def work(client, number):
    while True:
        async with Lock(client, f"{KEY}-busy-{number}"):
            pass

async def main():
    async with redis.asyncio.Redis(host=HOST, port=PORT) as client:
        workers = [asyncio.create_task(work(client, number)) for number in range(20)]
        loop = asyncio.get_running_loop()
        await asyncio.gather(*(asyncio.to_thread(use, client, loop, number) for number in range(4)))
        for worker in workers:
            worker.cancel()

asyncio.run(main())
print("with the GIL" if getattr(sys, "_is_gil_enabled", lambda: True)() else "without the GIL")
"""


@pytest.mark.portable
@pytest.mark.mutual_exclusion
def test_threads_share_locks(any_server: Server, key: str) -> None:
    free = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))
    result = run_program(
        PROGRAM, any_server.host, any_server.port, key, 50 if free else 1, flags=(), timeout=200
    )
    expected = "without the GIL\n" if free else "with the GIL\n"
    assert (result.returncode, result.stdout, result.stderr) == (0, expected, "")
