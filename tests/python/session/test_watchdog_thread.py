"""The life cycle of the watchdog thread: its start, forks, many event loops, and the program's exit."""

from __future__ import annotations

import importlib.util
import os

import pytest
from support.clients import on_server
from support.programs import run_clean, run_program, start
from support.servers import Server

FORKS = """
import asyncio, os, sys, time
import redis.asyncio
from aioredlock_c import Redisson
from support.exclusion import assert_exclusive

async def main(port, key, forks):
    # An address, because a fork does not wait for the thread that resolves a host name, and CPython would warn.
    client = redis.asyncio.Redis(host="127.0.0.1", port=port)
    async with Redisson(client, key=key, ex=2) as lock:
        for number in range(forks):
            pid = os.fork()
            if pid == 0:
                os._exit(lock.is_locked() or lock.remaining() > 0)
            assert_exclusive(os.waitpid(pid, 0)[1] == 0, "a child holds its parent's lock")
            if number % 5 == 0:
                await asyncio.sleep(0)
        time.sleep(4)
        assert lock.is_locked()
    await client.aclose()

asyncio.run(main(int(sys.argv[1]), sys.argv[2], int(sys.argv[3])))
"""


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")
@pytest.mark.portable
@pytest.mark.wall_clock
def test_a_holder_that_forks_and_then_blocks_the_loop_keeps_its_lock(any_server: Server, key: str) -> None:
    assert run_clean(FORKS, any_server.port, key, 50, flags=("-W", "error")) == ""


PRELOADED = """
import asyncio, os, sys, time
import redis.asyncio
from aioredlock_c import Redisson

async def main(port, key):
    async with redis.asyncio.Redis(port=port) as client, Redisson(client, key=key, ex=1) as lock:
        time.sleep(2.5)
        assert lock.is_locked()

if os.fork() == 0:
    asyncio.run(main(int(sys.argv[1]), sys.argv[2]))
else:
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")
@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_forked_worker_starts_a_watchdog_if_its_parent_had_none(any_server: Server, key: str) -> None:
    assert run_clean(PRELOADED, any_server.port, key, flags=("-W", "error")) == ""


FORKS_OF_THREADS = """
import asyncio, os, sys, threading, time
import redis.asyncio
from aioredlock_c import Redisson

def fork():
    pid = os.fork()
    if pid == 0:
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0

async def main(port, key, forks):
    client = redis.asyncio.Redis(port=port)
    async with Redisson(client, key=key, ex=1) as lock:
        forks()
        time.sleep(2.5)
        print("held" if lock.is_locked() else "lost")
    await client.aclose()

def loop_in_a_thread(port, key):
    thread = threading.Thread(target=lambda: asyncio.run(main(port, key, fork)))
    thread.start()
    thread.join()  # the main thread runs no Python code meanwhile

def fork_in_a_thread(port, key):
    asyncio.run(main(port, key, threading.Timer(0.1, fork).start))

globals()[sys.argv[1]](int(sys.argv[2]), sys.argv[3])
"""


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")
@pytest.mark.parametrize("where", ["loop_in_a_thread", "fork_in_a_thread"])
@pytest.mark.wall_clock
def test_the_watchdog_resumes_after_a_fork_outside_the_main_thread(
    any_server: Server, key: str, where: str
) -> None:
    # Without -W error: CPython warns of any fork while threads run.
    done = run_program(FORKS_OF_THREADS, where, any_server.port, key, flags=("-X", "dev"))
    assert (done.returncode, done.stdout) == (0, "held\n"), done.stderr


RAW_FORK = """
import asyncio, ctypes, os, sys, time
import redis.asyncio
from aioredlock_c import Redisson
from support.exclusion import assert_exclusive

fork = ctypes.PyDLL(None).fork  # none of Python's hooks run

async def child(port, key):
    client = redis.asyncio.Redis(port=port)
    async with Redisson(client, key=key + "-child", ex=1.5) as lock:
        time.sleep(3)
        assert lock.is_locked()
    await client.aclose()

async def main(port, key):
    client = redis.asyncio.Redis(port=port)
    lock = Redisson(client, key=key, ex=1.5)
    assert await lock.acquire()
    time.sleep(2)  # the watchdog thread renews meanwhile
    running = asyncio.get_running_loop(), asyncio.current_task()
    pid = fork()
    if pid == 0:
        code = 1
        try:
            assert_exclusive(not lock.is_locked() and lock.remaining() == 0.0)
            asyncio.tasks._leave_task(*running)
            asyncio._set_running_loop(None)
            asyncio.new_event_loop().run_until_complete(child(port, key))
            code = 0
        finally:
            os._exit(code)
    time.sleep(2)
    assert lock.is_locked()
    assert os.waitpid(pid, 0)[1] == 0
    await asyncio.sleep(0.5)
    assert lock.is_locked()
    await lock.release()
    await client.aclose()

asyncio.run(main(int(sys.argv[1]), sys.argv[2]))
"""


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")
@pytest.mark.wall_clock
def test_a_fork_without_pythons_hooks_is_noticed(any_server: Server, key: str) -> None:
    done = run_program(RAW_FORK, any_server.port, key, flags=())
    assert (done.returncode, done.stdout) == (0, ""), done.stderr
    assert "Error" not in done.stderr
    assert any_server.admin().get(on_server(f"{key}-child")) is None


EXITS_AFTER_A_STALL = """
import asyncio, contextlib, sys, time
import redis.asyncio
from aioredlock_c import LockLostError, Redisson

async def main(port, key, how):
    client = redis.asyncio.Redis(port=port)
    lock = Redisson(client, key=key, ex=0.3)
    assert await lock.acquire()
    time.sleep(float(sys.argv[4]))
    if how == "release":
        with contextlib.suppress(LockLostError):
            await lock.release()
        await client.aclose()
    elif how == "exit":
        sys.exit(0)

asyncio.run(main(int(sys.argv[1]), sys.argv[2], sys.argv[3]))
"""


@pytest.mark.slow
@pytest.mark.wall_clock
def test_a_hanging_dns_lookup_delays_no_other_lock_no_fork_and_no_exit(any_server: Server, key: str) -> None:
    source = """
import asyncio, os, socket, sys, threading, time
import redis.asyncio
from aioredlock_c import Redisson

asked = threading.Event()

def look_up(*names, **options):
    asked.set()
    time.sleep(60)

async def main(port, key):
    client, other = (redis.asyncio.Redis(host=host, port=port) for host in ("localhost", "127.0.0.1"))
    async with client, other, Redisson(client, key, ex=4), Redisson(other, key + "-2", ex=2) as lock:
        socket.getaddrinfo = look_up
        assert asked.wait(10)  # the loop is blocked
        time.sleep(2.5)
        assert lock.is_locked()
        began = time.monotonic()
        if os.fork() == 0:
            os._exit(0)
        os.wait()
        assert time.monotonic() - began < 10

asyncio.run(main(int(sys.argv[1]), sys.argv[2]))
"""
    done = run_program(source, any_server.port, key, flags=(), timeout=30)  # CPython warns of this fork
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_loops_in_many_threads_share_one_watchdog_thread(any_server: Server, key: str) -> None:
    source = """
import asyncio, sys, threading
import redis.asyncio
from aioredlock_c import Redisson
from aioredlock_c._session import watchdog

together = threading.Barrier(8)

async def main(number):
    client = redis.asyncio.Redis(port=int(sys.argv[1]))
    async with Redisson(client, key=f"{sys.argv[2]}-{number}"):
        together.wait(30)
        names = [thread.name for thread in threading.enumerate()]
        together.wait(30)
    await client.aclose()
    assert names.count("aioredlock_c standby") == 1, names

sys.setswitchinterval(1e-6)
for _ in range(10):
    threads = [threading.Thread(target=lambda n=n: asyncio.run(main(n))) for n in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    watchdog._service.stop()
"""
    run_clean(source, any_server.port, key)


@pytest.mark.wall_clock
def test_locks_work_with_a_warning_if_the_thread_cannot_start(any_server: Server, key: str) -> None:
    source = """
import asyncio, sys, threading
from unittest import mock
import redis.asyncio
from aioredlock_c import Redisson

async def main(port, key):
    async with redis.asyncio.Redis(host="127.0.0.1", port=port) as client, Redisson(client, key) as lock:
        assert lock.is_locked()

with mock.patch.object(threading.Thread, "start", side_effect=RuntimeError("can't start new thread")):
    asyncio.run(main(int(sys.argv[1]), sys.argv[2]), debug=False)  # debug mode would warn of a slow callback
"""
    done = run_program(source, any_server.port, key)
    assert done.returncode == 0, done.stderr
    (warning,) = done.stderr.splitlines()
    assert "cannot start the watchdog thread" in warning and "can't start new thread" in warning


@pytest.mark.parametrize("seconds", [0.0, 0.19, 0.21, 0.5, 0.9])
@pytest.mark.parametrize("how", ["release", "exit"])
@pytest.mark.wall_clock
def test_a_program_exits_at_any_stage_of_the_watchdogs_work(
    any_server: Server, key: str, how: str, seconds: float
) -> None:
    done = run_program(
        EXITS_AFTER_A_STALL, any_server.port, f"{key}", how, seconds, flags=("-W", "error"), timeout=20
    )
    assert done.returncode == 0, done.stderr
    # On a busy machine, the short lease may expire.
    errors = [
        line for line in done.stderr.splitlines() if "loop blocked" not in line and "was lost" not in line
    ]
    assert errors == [] or how == "exit"


@pytest.mark.slow
@pytest.mark.parametrize("library", ["gevent", "eventlet"])
@pytest.mark.wall_clock
def test_a_blocked_loop_keeps_its_lock_among_greenlets(any_server: Server, key: str, library: str) -> None:
    """Greenlets are blocked together with the loop, so the watchdog and its DNS lookup need system threads."""
    # Once imported, eventlet would warn at every fork of this process.
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    source = """
import importlib, sys, time
port, key, library = int(sys.argv[1]), sys.argv[2], sys.argv[3]
if library == "gevent":
    importlib.import_module("gevent.monkey").patch_all()
else:
    importlib.import_module("eventlet").monkey_patch()
import asyncio, logging
import redis.asyncio
from aioredlock_c import Redisson, stats

async def main():
    client = redis.asyncio.Redis(host="localhost", port=port)
    async with client, Redisson(client, key, ex=1) as lock:
        end = time.monotonic() + 1.5
        while time.monotonic() < end:  # sleep() would let other greenlets run
            pass
        assert lock.is_locked()
        assert stats(client)["standby_renewals"] > 0

logging.disable()
asyncio.run(main())
"""
    command = start(source, any_server.port, key, library, flags=("-W", "ignore"))
    assert (command.communicate(timeout=30), command.returncode) == (("", ""), 0)


@pytest.mark.parametrize("error", ["SystemExit", "KeyboardInterrupt"])
@pytest.mark.parametrize("moment", ["_is_owned", "_acquire_restore"])  # of threading, while start() waits
@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_signal_while_the_thread_starts(any_server: Server, key: str, error: str, moment: str) -> None:
    """The handler's exception leaves the loop. If the loop is resumed, the watchdog still renews the lock."""
    source = """
import asyncio, os, signal, sys, threading, time
from unittest import mock
import redis.asyncio
from aioredlock_c import Redisson

port, key, error, moment = int(sys.argv[1]), sys.argv[2], vars(__builtins__)[sys.argv[3]], sys.argv[4]
original = getattr(threading.Condition, moment)

def interrupted(condition, *state):
    if not signals and threading.current_thread() is threading.main_thread():
        signals.append(1)
        os.kill(os.getpid(), signal.SIGTERM)
    return original(condition, *state)

def stop(*_):
    raise error

async def main():
    async with redis.asyncio.Redis(port=port) as client, Redisson(client, key, ex=1) as lock:
        await asyncio.sleep(0)
        time.sleep(1.5)
        assert lock.is_locked()

signals = []
signal.signal(signal.SIGTERM, stop)
loop = asyncio.new_event_loop()
task = loop.create_task(main())
with mock.patch.object(threading.Condition, moment, interrupted):
    try:
        loop.run_until_complete(task)
    except error:
        print("raised")
loop.run_until_complete(task)
loop.run_until_complete(loop.shutdown_asyncgens())
loop.close()
"""
    assert run_clean(source, any_server.port, key, error, moment, flags=("-W", "error")) == "raised\n"


MANY_CLIENTS = """
import asyncio, sys, redis.asyncio
from aioredlock_c import Lock, aclose
from aioredlock_c._session.session import Session

checked, overdue_in = [], Session._overdue_in
Session._overdue_in = lambda session: checked.append(session) or overdue_in(session)

async def main(url, key):
    clients = [redis.asyncio.from_url(url) for _ in range(40)]
    for client in clients:
        async with Lock(client, key, timeout=60):  # connects
            pass
    for client in clients:
        async with Lock(client, key, lease=60) as lock:
            while lock._arl_hold.session not in checked:
                await asyncio.sleep(0)
    assert len(checked) < 4 * len(clients), len(checked)
    for client in clients:
        await aclose(client)

asyncio.run(main(*sys.argv[1:]))
"""


def test_a_new_lease_makes_the_thread_check_only_its_own_client(any_server: Server, key: str) -> None:
    run_clean(MANY_CLIENTS, any_server.url, key)
