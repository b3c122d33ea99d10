"""Workers forked from a process that has used locks already, as application servers fork them."""

from __future__ import annotations

import ctypes

import pytest
from conftest import keys_left
from support.programs import run_clean
from support.servers import Server
from support.waiting import eventually

pytestmark = pytest.mark.portable

# The parent runs this before it forks, like an application that creates its client at import time.
HEAD = """
import asyncio, gc, os, sys, threading, time, warnings
import redis.asyncio
from aioredlock_c import Redisson

kind, port, key = sys.argv[1], int(sys.argv[2]), sys.argv[3]
client = redis.asyncio.Redis(host="127.0.0.1", port=port)
# CPython warns of a fork in a process with threads, and some of these programs start one.
warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)

def run(main):
    if kind == "uvloop":
        import uvloop
        return uvloop.run(main)
    return asyncio.run(main)

async def count(using, times=10):
    for _ in range(times):
        async with Redisson(using, key=key, retry_count=None) as lock:
            assert lock is not None and lock.is_locked()
            seen = int(await using.get(key) or 0)
            await asyncio.sleep(0)
            await using.set(key, seen + 1)

def forked(work):
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            work()
            code = 0
        finally:
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(code)
    return pid

def assert_all_succeed(pids):
    for pid in pids:
        assert os.waitpid(pid, 0)[1] == 0, pid

async def work(using):
    await count(using)
    await using.aclose()
"""


@pytest.mark.mutual_exclusion
@pytest.mark.slow
def test_workers_of_a_preloaded_application(any_server: Server, key: str, loop_kind: str) -> None:
    """The parent's loop has ended, and the workers use the parent's client."""
    source = """
async def preload():
    await count(client, 3)
    await client.aclose()

run(preload())
def worker():
    run(work(client))

assert_all_succeed([forked(worker) for _ in range(4)])
run(work(client))  # the parent can still lock
"""
    assert run_clean(HEAD + source, loop_kind, any_server.port, key) == ""
    assert any_server.admin().getdel(key) == str(3 + 4 * 10 + 10)


@pytest.mark.mutual_exclusion
@pytest.mark.slow
def test_workers_that_fork_workers(any_server: Server, key: str, loop_kind: str) -> None:
    """A worker forks workers of its own after it has used the lock."""
    source = """
def grandchild():
    run(work(client))

def child():
    run(count_and_close())
    assert_all_succeed([forked(grandchild) for _ in range(2)])
    run(work(client))

async def count_and_close():
    await count(client, 2)
    await client.aclose()

assert_all_succeed([forked(child) for _ in range(2)])
"""
    assert run_clean(HEAD + source, loop_kind, any_server.port, key) == ""
    assert any_server.admin().getdel(key) == str(2 * (2 + 2 * 10 + 10))


@pytest.mark.slow
@pytest.mark.mutual_exclusion
def test_a_fork_while_another_threads_loop_holds_a_lock(any_server: Server, key: str, loop_kind: str) -> None:
    """The child holds nothing and can acquire locks. The parent's loop is not affected."""
    source = """
held = Redisson(client, key=key + "-held", ex=3)
ready, done = threading.Event(), threading.Event()

async def hold():
    async with held:
        token = held.uuid()
        ready.set()
        while not done.is_set():
            assert held.is_locked() and held.uuid() == token
            await asyncio.sleep(0.01)
        await held.extend(5)
    await client.aclose()

thread = threading.Thread(target=lambda: run(hold()))
thread.start()
assert ready.wait(10)

async def child():
    assert not held.is_locked() and held.remaining() == 0.0
    mine = redis.asyncio.Redis(host="127.0.0.1", port=port)
    assert await Redisson(mine, key=key + "-held").acquire(blocking=False) is False
    assert await Redisson(client, key=key + "-held").acquire(blocking=False) is False
    await work(mine)
    await client.aclose()

assert_all_succeed([forked(lambda: run(child())) for _ in range(3)])
time.sleep(3.2)  # longer than the lease, so the parent must have renewed it
done.set()
thread.join()
"""
    assert run_clean(HEAD + source, loop_kind, any_server.port, key) == ""
    assert any_server.admin().getdel(key) == "30"
    eventually(lambda: not keys_left(any_server, key))


def test_a_forked_child_that_drops_the_parents_objects_sends_nothing(
    any_server: Server, key: str, loop_kind: str
) -> None:
    """The child closes or collects the held locks, the waiting calls and the client."""
    source = """
async def main():
    bag = [client]
    held = [Redisson(client, key=f"{key}-{n}", ex=10) for n in range(5)]
    assert all(await asyncio.gather(*(lock.acquire() for lock in held)))
    tokens = [lock.uuid() for lock in held]
    waits = [Redisson(client, key=f"{key}-{n}", retry_count=None).acquire() for n in range(5)]
    for call in waits:
        call.send(None)
    tasks = [asyncio.create_task(Redisson(client, key=f"{key}-0", retry_count=None).acquire())]
    await asyncio.sleep(0)
    def drop_everything():
        waits.pop().close()
        waits.clear()
        held.clear()
        bag.clear()
        gc.collect()
    pids = [forked(drop_everything) for _ in range(3)]
    while pids:
        pids = [pid for pid in pids if os.waitpid(pid, os.WNOHANG) == (0, 0)]
        await asyncio.sleep(0.01)
    probe = redis.asyncio.Redis(host="127.0.0.1", port=port)
    for n, (lock, token) in enumerate(zip(held, tokens)):
        assert lock.is_locked() and await probe.get(f"redisson:{key}-{n}") == token.encode()
        await lock.extend(3)
    await probe.aclose()
    for call in waits:
        call.close()
    tasks[0].cancel()
    await asyncio.gather(*(lock.release() for lock in held))
    await client.aclose()

run(main())
"""
    assert run_clean(HEAD + source, loop_kind, any_server.port, key) == ""
    eventually(lambda: not keys_left(any_server, key))


def test_a_fork_during_a_connect_or_a_release_leaves_the_child_no_socket(
    any_server: Server, key: str, loop_kind: str
) -> None:
    """When the parent closes its connections, the server sees them end, although the children are still alive."""
    source = """
async def main():
    admin = redis.asyncio.Redis(host="127.0.0.1", port=port)
    before = {c["id"] for c in await admin.client_list()}
    held = Redisson(client, key=key, retry_count=None)
    acquiring = asyncio.ensure_future(held.acquire())
    await asyncio.sleep(0)
    await asyncio.sleep(0)  # the connection attempt is in progress
    pids = [forked(lambda: time.sleep(60))]
    assert await asyncio.wait_for(acquiring, 5) is True
    await admin.execute_command("CLIENT PAUSE", 200)
    closing = asyncio.ensure_future(aioredlock_c.aclose(client))
    await asyncio.sleep(0)  # the release is in progress
    pids.append(forked(lambda: time.sleep(60)))
    await closing
    for _ in range(100):
        ours = [c for c in await admin.client_list() if c["id"] not in before]
        if not ours:
            break
        await asyncio.sleep(0.05)
    assert not ours, ours
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    await client.aclose()
    await admin.aclose()

import aioredlock_c, signal
run(main())
"""
    assert run_clean(HEAD + source, loop_kind, any_server.port, key) == ""


@pytest.mark.skipif(
    not hasattr(ctypes.CDLL(None), "_Fork"), reason="only _Fork() copies a process without running any hook"
)
def test_copies_of_a_memory_snapshot_get_different_tokens():
    """With equal tokens, each copy would take the other's key for its own. Nothing tells a copy that it is one."""
    source = """
import asyncio, ctypes, os, sys
from aioredlock_c import Lock, Relay

async def execute(verb, *arguments):
    if verb == "SET":
        os.write(1, arguments[1] + b"\\n")
    return True if verb == "SET" else 1

async def use_lock():
    async with Lock(relay, "job", timeout=60):
        pass

loop, relay = asyncio.new_event_loop(), Relay(execute)
loop.run_until_complete(use_lock())
if copy := ctypes.PyDLL(None)._Fork():
    os.waitpid(copy, 0)
for _ in range(3):
    loop.run_until_complete(use_lock())
os._exit(0)
"""
    tokens = run_clean(source).split()
    assert len(tokens) == len(set(tokens)) == 7
