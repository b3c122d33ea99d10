"""Processes of earlier releases, built from the git history, share keys with ours."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest
from primitives.threaded import ThreadedApi
from support.clients import client_of
from support.programs import environment
from support.protected import replicated
from support.released import RELEASES, build_release, selected_releases
from support.waiting import aeventually

import aioredlock_c
from aioredlock_c import Lock, Redisson, protect_locks

CONTENTION = 0.1  # seconds for which an acquire must keep waiting
# Evaluates each line of its input, awaits the result, and prints it.
PEER = """
import asyncio, sys
sys.path.insert(0, sys.argv[1])
from redis.asyncio import Redis
import aioredlock_c
from aioredlock_c import *
from aioredlock_c import _core
assert _core.__file__.startswith(sys.argv[1])
client, key = Redis(host="127.0.0.1", port=int(sys.argv[2])), sys.argv[3]

async def count(times):
    for _ in range(times):
        async with Redisson(client, key, retry_count=None):
            await client.set(f"{key}-count", int(await client.get(f"{key}-count") or 0) + 1)

async def enter(lock):
    global held
    held = await lock.acquire()

async def use(threads):
    from primitives.threaded import ThreadedApi
    api = ThreadedApi(int(sys.argv[2])) if threads else aioredlock_c
    for name in "Lock", "Semaphore", "RLock", "MultiLock", "ReadWriteLock", "locked":
        globals()[name] = getattr(api, name)

async def start_decorated():
    global decorated, may_return
    entered, may_return = asyncio.Future(), asyncio.Event()

    @locked(client, key, blocking_timeout=0)
    async def function():
        entered.set_result(None)
        await may_return.wait()

    decorated = asyncio.create_task(function())
    await asyncio.wait([decorated, entered], return_when="FIRST_COMPLETED")
    return type(decorated.exception()).__name__ if decorated.done() else "entered"

async def finish_decorated():
    may_return.set()
    await decorated

async def main():
    global last
    while line := await asyncio.to_thread(sys.stdin.readline):
        last = await eval(line, globals())
        print(last, flush=True)

asyncio.run(main())
"""


async def check_turns(peer, api, client, ours, theirs, queues=True):
    """Pass the lock in both directions; where both sides queue, by a grant of the server."""
    assert await peer(f"(lock := {theirs}).acquire()") == "True"
    assert not await ours.acquire(blocking=False)
    granted = api.stats(client)["granted"]
    waiting = asyncio.create_task(ours.acquire())
    await aeventually(lambda: api.stats(client)["queued_now" if queues else "waiting_now"])
    await peer("lock.release()")
    assert await waiting
    assert api.stats(client)["granted"] == granted + queues

    assert await peer("lock.acquire(blocking=False)") == "False"
    waiting = asyncio.create_task(peer("lock.acquire()"))
    while queues and not await client.llen(f"{ours.name}:arl-queue"):
        assert not waiting.done()
    await ours.release()
    assert await waiting == "True"
    await peer("lock.release()")


async def check_lock(peer, api, client, key):
    await check_turns(peer, api, client, api.Lock(client, key), "Lock(client, key)")
    await check_turns(peer, api, client, api.Lock(client, key, 3600), "Lock(client, key, 3600)")


async def check_count(peer, client, key):
    async def count():
        for _ in range(20):
            async with Redisson(client, key, retry_count=None):
                await client.set(f"{key}-count", int(await client.get(f"{key}-count") or 0) + 1)

    await asyncio.gather(peer("asyncio.gather(count(20), count(20))"), count(), count())
    assert await client.getdel(f"{key}-count") == b"80"


async def check_fencing_tokens(peer, api, client, key):
    await peer("(lock := Lock(client, key)).acquire()")
    ahead = (
        int(await peer("lock.fence()")) + 10**9
    )  # ahead of the clock, so only the shared key orders the tokens
    await client.set(f"{key}:arl-fence", ahead)
    assert int(await peer("lock.fence()")) == ahead + 1
    await peer("lock.release()")
    async with api.Lock(client, key) as lock:
        assert await lock.fence() == ahead + 2
    await peer("lock.acquire()")
    assert int(await peer("lock.fence()")) == ahead + 3
    await peer("lock.release()")


async def check_exclusion(peer, ours, theirs):
    """Each side waits for the other's hold, and acquires after its release."""
    await peer(f"enter({theirs})")
    waiting = asyncio.create_task(ours.acquire())
    assert await ours.acquire(blocking_timeout=CONTENTION) is None
    assert not waiting.done()
    await peer("held.release()")
    held = await waiting

    assert await peer(f"{theirs}.acquire(blocking_timeout=0)") == "None"
    waiting = asyncio.create_task(peer(f"enter({theirs})"))
    await asyncio.wait([waiting], timeout=CONTENTION)
    assert not waiting.done()
    await held.release()
    await waiting
    await peer("held.release()")


async def check_permits(peer, api, client, key, limit):
    """Both sides hold permits, and pass the last one to each other."""
    ours, theirs = api.Semaphore(client, key, limit), f"Semaphore(client, key, {limit})"
    permits = [await ours.acquire() for _ in range(limit // 2)]
    await peer(f"asyncio.gather(*({theirs}.acquire() for _ in range({limit - len(permits) - 1})))")
    await peer("asyncio.sleep(0, permits := last)")
    await check_exclusion(peer, ours, theirs)
    await peer("asyncio.gather(*(permit.release() for permit in permits))")
    for permit in permits:
        await permit.release()


async def check_semaphores(peer, api, client, key):
    for limit in 3, 16, 50:
        await check_permits(peer, api, client, key, limit)


async def check_reentrant_locks(peer, api, client, key):
    await check_exclusion(peer, api.RLock(client, key), "RLock(client, key)")
    both = api.MultiLock(client, [f"{key}-a", key])
    await check_exclusion(peer, both, "MultiLock(client, [key, f'{key}-b'])")
    await check_exclusion(peer, both, "RLock(client, f'{key}-a')")


async def check_decorator(peer, api, client, key):
    @api.locked(client, key)
    async def ours():
        return await peer("Lock(client, key).acquire(blocking=False)")

    assert await ours() == "False"
    async with api.Lock(client, key):
        assert await peer("start_decorated()") == "LockNotAcquiredError"

    assert await peer("start_decorated()") == "entered"
    waiting = asyncio.create_task(ours())
    await aeventually(lambda: api.stats(client)["queued_now"])
    await peer("finish_decorated()")
    assert await waiting == "False"


async def check_read_write_lock(peer, api, client, key):
    ours, theirs = api.ReadWriteLock(client, key), "ReadWriteLock(client, key)"
    await check_exclusion(peer, ours.read, f"{theirs}.write")
    await check_exclusion(peer, ours.write, f"{theirs}.read")
    await check_exclusion(peer, ours.write, f"{theirs}.write")
    async with ours.read:
        await peer(f"enter({theirs}.read)")
    await peer("held.release()")


async def check_protection(peer, kind, key, term_keys):
    """Both versions get locks, and neither starts another grace period. Version 0.3 keeps a term of its own."""
    with replicated(kind) as (server, _):
        await peer(f"asyncio.sleep(0, protected := Redis(port={server.port}))")
        await peer("asyncio.sleep(0, protect_locks(protected, replicas=1, grace=1))")
        async with client_of(server) as client:
            protect_locks(client, replicas=1, grace=1)
            await peer("(lock := Lock(protected, key)).acquire()")
            await peer("lock.release()")
            terms = await client.mget(term_keys)
            await check_turns(peer, aioredlock_c, client, Lock(client, key), "Lock(protected, key)")
            assert all(terms) and await client.mget(term_keys) == terms
            await peer("aclose(protected)")


# Each check, with the first release that has its lock type.
CHECKS = {
    check_lock: "0649f82",
    check_fencing_tokens: "6e18bed",
    check_semaphores: "6e18bed",
    check_reentrant_locks: "4da7380",
    check_decorator: "4da7380",
    check_read_write_lock: "4da7380",
}


async def check_threads(peer, server, client, key):
    """Repeat all checks with threads on one side, on the other side, and on both."""
    threaded = ThreadedApi(server.port)
    with threaded.client:
        for api, peer_has_threads in (threaded, False), (aioredlock_c, True), (threaded, True):
            await peer(f"use(threads={peer_has_threads})")
            for check in CHECKS:
                await check(peer, api, client, key)


@pytest.mark.slow
@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("commit", selected_releases())
def test_an_earlier_release_shares_keys_with_ours(run, any_server, key, tmp_path, commit):
    """One test for all checks, so that only one worker compiles the release."""
    build_release(commit, tmp_path)
    includes = RELEASES[: RELEASES.index(commit) + 1]

    async def main(client):
        command, pipe = (
            (sys.executable, "-c", PEER, str(tmp_path), str(any_server.port), key),
            subprocess.PIPE,
        )
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment()) as process:
            pipes = asyncio.Lock()

            async def peer(expression):
                async with pipes:
                    print(expression, file=process.stdin, flush=True)
                    reply = await asyncio.to_thread(process.stdout.readline)
                assert reply, f"the process of {commit} failed at {expression}"
                return reply.strip()

            try:
                ours, theirs = (
                    Redisson(client, key, retry_count=None),
                    "Redisson(client, key, retry_count=None)",
                )
                await check_turns(peer, aioredlock_c, client, ours, theirs, queues="0649f82" in includes)
                await check_count(peer, client, key)
                for check, first_release in CHECKS.items():
                    if first_release in includes:
                        await check(peer, aioredlock_c, client, key)
                if "4da7380" in includes:
                    term_keys = ["arl-term:v2"] if "ac6de78" in includes else ["arl-term", "arl-term:v2"]
                    await check_protection(peer, any_server.kind, key, term_keys)
                    await check_threads(peer, any_server, client, key)
                await peer("aclose(client)")
            finally:
                process.kill()

    run(main, any_server)
