"""Programs that exit, close their loop or fork, with and without held locks."""

from __future__ import annotations

import importlib.util
import re
import signal
import sys
from pathlib import Path

import pytest
from conftest import LOOPS
from support.clients import on_server, value_of
from support.programs import STRICT, run_clean, run_file, run_program, start
from support.servers import Server, running_server
from support.waiting import eventually

pytestmark = pytest.mark.portable

HEAD = """
import asyncio, gc, os, signal, sys, time
import redis.asyncio
from aioredlock_c import Redisson

kind, port, key = sys.argv[1], int(sys.argv[2]), sys.argv[3]
# A host name would be resolved in the loop's executor, which CPython cannot shut down in a forked child.
client = redis.asyncio.Redis(host="127.0.0.1", port=port)

def run(main):
    if kind == "uvloop":
        import uvloop
        return uvloop.run(main)
    return asyncio.run(main)
"""

# The program of aioredlock-py's README: its twenty tasks count to ten each under one lock.
README = """
import asyncio
import CLIENT
from aioredlock_c import Redisson

async def single_thread(redis):
    for _ in range(10):
        async with Redisson(redis, key="no1") as lock:
            if not lock:
                return 'Do something, failed to acquire lock'
            await redis.incr("foo")

async def main():
    redis = aioredis.from_url("URL")
    await redis.delete("redisson:no1")
    await redis.set("foo", 0)
    await asyncio.gather(*(single_thread(redis) for _ in range(20)))
    assert int(await redis.get("foo")) == 200
    END

asyncio.run(main())
"""


CLIENTS = {"redis": ("redis.asyncio as aioredis", "await redis.aclose()")}
if importlib.util.find_spec("valkey"):
    CLIENTS["valkey"] = ("valkey.asyncio as aioredis", "await redis.aclose()")
if importlib.util.find_spec("aioredis") and sys.version_info < (3, 11):
    CLIENTS["aioredis"] = ("aioredis", "pass")  # the README's program, unchanged


def readme(server: Server, client: str, end: str) -> str:
    return README.replace("URL", server.url).replace("CLIENT", client).replace("END", end)


@pytest.mark.parametrize("client", list(CLIENTS))
def test_the_example_of_aioredlock_py_causes_no_warning(any_server: Server, client: str) -> None:
    with running_server(any_server.kind) as server:
        assert run_clean(readme(server, *CLIENTS[client])) == ""
        assert server.admin().get("foo") == "200"
        assert server.admin().exists("redisson:no1") == 0


def test_the_example_of_aioredlock_py_needs_only_new_imports(any_server: Server) -> None:
    """The program does not close its client, so redis-py would warn if ResourceWarning were enabled."""
    with running_server(any_server.kind) as server:
        done = run_program(readme(server, CLIENTS["redis"][0], "pass"), flags=())
        assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
        assert server.admin().get("foo") == "200"


@pytest.mark.parametrize("kind", LOOPS)
def test_an_async_generator_holds_a_lock_at_shutdown(any_server: Server, key: str, kind: str) -> None:
    source = """
async def guarded():
    async with Redisson(client, key=key) as lock:
        yield lock
        yield lock

async def main():
    generator = guarded()
    main.kept = generator
    lock = await generator.__anext__()
    assert lock.is_locked()
    await client.aclose()

run(main())
"""
    assert run_clean(HEAD + source, kind, any_server.port, key) == ""
    assert value_of(any_server, key) is None


@pytest.mark.parametrize("flags", [STRICT, ("-W", "always")], ids=["warnings raise", "warnings are shown"])
@pytest.mark.parametrize("connected", [False, True])
@pytest.mark.parametrize("kind", LOOPS)
def test_an_async_generator_acquires_a_lock_at_shutdown(
    any_server: Server, key: str, kind: str, connected: bool, flags: tuple[str, ...]
) -> None:
    source = """
kept = []

async def cleaning(number):
    try:
        yield
    finally:
        async with Redisson(client, key=f"{key}-{number}") as lock:
            await asyncio.sleep(0.01 * number)
            print(lock.is_locked())

async def main():
    if CONNECTED:
        async with Redisson(client, key=key):
            pass
    for number in range(3):
        kept.append(cleaning(number))
        await kept[-1].__anext__()

run(main())
""".replace("CONNECTED", str(connected))
    assert run_clean(HEAD + source, kind, any_server.port, key, flags=flags) == "True\n" * 3


@pytest.mark.parametrize("kind", LOOPS)
def test_shutdown_with_a_holder_and_a_waiter_leaves_no_key(any_server: Server, key: str, kind: str) -> None:
    source = """
import logging
logging.disable(logging.WARNING)  # "was never released"
held = Redisson(client, key=key)
kept = []

async def waits():
    async with Redisson(client, key=key, retry_count=None):
        pass

async def main():
    assert await held.acquire()
    kept.append(asyncio.create_task(waits()))
    await asyncio.sleep(0.01)
    await client.aclose()

run(main())
assert not held.is_locked()
"""
    assert run_clean(HEAD + source, kind, any_server.port, key) == ""
    assert value_of(any_server, key) is None


ENDINGS = {
    "sys.exit": "sys.exit(0)",
    "exception": "raise KeyError('the end')",
    "interrupt": "os.kill(os.getpid(), signal.SIGINT); await asyncio.sleep(1)",
    "stopped loop": "asyncio.get_running_loop().stop(); await asyncio.sleep(1)",
}
POINTS = {
    "before the connection": "t = start(lock.acquire()); await asyncio.sleep(0); {end}",
    "connecting": "t = start(lock.acquire()); await asyncio.sleep(0.001); {end}",
    "in the body": "async with lock:\n        {end}",
    "after acquire": "await lock.acquire(); {end}",
    "waiting": "await lock.acquire(); t = start(again.acquire()); await asyncio.sleep(0.01); {end}",
    "releasing": "await lock.acquire(); t = start(lock.release()); await asyncio.sleep(0); {end}",
    "used before": "async with lock: pass\n    {end}",
}


@pytest.mark.parametrize("point", list(POINTS))
@pytest.mark.parametrize("ending", list(ENDINGS))
@pytest.mark.slow
def test_an_exit_at_any_point_leaves_no_key(any_server: Server, key: str, point: str, ending: str) -> None:
    source = """
lock, again = Redisson(client, key=key, ex=10), Redisson(client, key=key, retry_count=None)
start = asyncio.create_task

async def main():
    POINT

run(main())
""".replace("POINT", POINTS[point].format(end=ENDINGS[ending]))
    done = run_program(HEAD + source, "asyncio", any_server.port, key, flags=("-X", "dev"), timeout=20)
    assert done.returncode in (0, 1, 130, -signal.SIGINT), done.stderr
    assert not re.search("Fatal|Segmentation|unclosed|SystemError|Exception ignored", done.stderr), (
        done.stderr
    )
    eventually(lambda: value_of(any_server, key) is None, 3)


@pytest.mark.slow
@pytest.mark.skipif(
    sys.version_info < (3, 11),
    reason="before 3.11 an interrupt inside asyncio can make it forget to wake a task",
)
@pytest.mark.wall_clock
def test_ctrl_c_with_many_holders_and_waiters_leaves_no_key(any_server: Server, key: str) -> None:
    source = """
async def one(number):
    while True:
        async with Redisson(client, key=f"{key}-{number % 5}", ex=1, retry_count=None):
            await asyncio.sleep(0.001)

async def main():
    print("ready", flush=True)
    await asyncio.gather(*(one(number) for number in range(50)))

try:
    run(main())
except KeyboardInterrupt:
    print("interrupted", flush=True)
"""
    for kind in LOOPS:
        program = start(HEAD + source, kind, any_server.port, key, flags=("-X", "dev"))
        assert program.stdout is not None and program.stdout.readline() == "ready\n"
        eventually(lambda: any(value_of(any_server, f"{key}-{n}") for n in range(5)))
        program.send_signal(signal.SIGINT)
        out, error = program.communicate(timeout=20)
        assert (program.returncode, out) == (0, "interrupted\n"), error
        assert not any(value_of(any_server, f"{key}-{n}") for n in range(5))


@pytest.mark.parametrize("kind", LOOPS)
@pytest.mark.skipif(sys.version_info >= (3, 14), reason="CPython 3.14 keeps running the loop in such a child")
@pytest.mark.wall_clock
def test_the_exit_of_a_forked_child_does_not_affect_the_parents_lock(
    any_server: Server, key: str, kind: str
) -> None:
    source = """
from support.exclusion import assert_exclusive
lock = Redisson(client, key=key, ex=1)

async def main():
    async with lock:
        token = lock.uuid()
        read, write = os.pipe()
        child = os.fork()
        if child == 0:
            os.close(read)
            assert_exclusive(not lock.is_locked())
            ok = lock.remaining() == 0.0
            gc.collect()
            os.write(write, b"y" if ok else b"n")
            os.close(write)
            sys.exit(0)
        os.close(write)
        assert os.read(read, 10) == b"y"
        os.close(read)
        while os.waitpid(child, os.WNOHANG) == (0, 0):
            await asyncio.sleep(0.01)
        await asyncio.sleep(1.5)
        assert lock.is_locked()
        probe = redis.asyncio.Redis(host="127.0.0.1", port=port)
        assert await probe.get("redisson:" + key) == token.encode()
        await probe.aclose()
        async with Redisson(client, key=key + "-parent") as other:
            assert other is not None

run(main())
print("parent done")
"""
    done = run_program(HEAD + source, kind, any_server.port, key, flags=("-X", "dev"))
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("parent done") == 1, done.stderr
    assert value_of(any_server, key) is None


@pytest.mark.mutual_exclusion
def test_a_forked_child_can_use_the_parents_objects(any_server: Server, key: str) -> None:
    source = """
lock = Redisson(client, key=key, ex=10)
waited = Redisson(client, key=key, ex=10)

async def child():
    fresh = redis.asyncio.Redis(port=port)
    assert not lock.is_locked()
    # A task of the parent is waiting with this object, but in the child the object is unused.
    assert await waited.acquire(blocking=False) is False
    assert await Redisson(fresh, key=key).acquire(blocking=False) is False
    async with Redisson(fresh, key=key + "-child") as mine:
        assert mine is not None and mine.uuid() != lock.uuid()
    # The parent's lock object and client work in the child too.
    assert await lock.acquire(blocking=False) is False
    async with Redisson(client, key=key + "-child") as mine:
        assert mine is not None
    await fresh.aclose()

async def main():
    assert await lock.acquire()
    waiting = asyncio.create_task(waited.acquire(blocking_timeout=30))
    await asyncio.sleep(0)
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            asyncio.run(child())
            code = 0
        finally:
            os._exit(code)
    while (state := os.waitpid(pid, os.WNOHANG)) == (0, 0):
        await asyncio.sleep(0.01)
    assert state[1] == 0, state
    assert lock.is_locked()
    await lock.release()
    assert await waiting
    await waited.release()

run(main())
"""
    done = run_program(HEAD + source, "asyncio", any_server.port, key, flags=("-X", "dev"))
    assert done.returncode == 0, done.stderr


WORKERS = """
import asyncio, multiprocessing, sys
import redis.asyncio
from aioredlock_c import Redisson

port, key, method = int(sys.argv[1]), sys.argv[2], sys.argv[3]
client = redis.asyncio.Redis(port=port)

async def count():
    for _ in range(10):
        async with Redisson(client, key=key, retry_count=None) as lock:
            assert lock is not None
            seen = int(await client.get(key) or 0)
            await asyncio.sleep(0)
            await client.set(key, seen + 1)
    await client.aclose()

def work():
    asyncio.run(count())

if __name__ == "__main__":
    work()  # used before the fork: preloaded, as application servers do
    context = multiprocessing.get_context(method)
    processes = [context.Process(target=work) for _ in range(2)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    assert [process.exitcode for process in processes] == [0, 0]
"""


@pytest.mark.slow
@pytest.mark.parametrize("method", ["fork", "forkserver"])
@pytest.mark.mutual_exclusion
def test_forked_workers_of_multiprocessing_exclude_each_other(
    any_server: Server, key: str, method: str, tmp_path: Path
) -> None:
    (tmp_path / "workers.py").write_text(WORKERS)
    done = run_file(tmp_path / "workers.py", any_server.port, key, method)
    count = any_server.admin().getdel(key)
    assert (done.returncode, count) == (0, "30"), done.stderr
    assert on_server(key) not in any_server.admin().keys(on_server(key))


@pytest.mark.parametrize("swallowed", [0, 5])
@pytest.mark.parametrize("kind", LOOPS)
def test_the_loop_ends_during_a_handshake(any_server: Server, key: str, kind: str, swallowed: int) -> None:
    """The handshake's error is not reported. It may swallow cancellations, as `wait_for` does before Python 3.12."""
    source = """
connected = asyncio.Event()

class Stubborn(redis.asyncio.Connection):
    async def connect(self, *arguments, **options):
        await super().connect(*arguments, **options)
        connected.set()
        for _ in range(int(sys.argv[4]) + 1):
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                pass
        raise redis.ConnectionError("cut off")

pool = redis.asyncio.ConnectionPool(connection_class=Stubborn, host="127.0.0.1", port=port)
client = redis.asyncio.Redis(connection_pool=pool)

async def main():
    main.kept = asyncio.create_task(Redisson(client, key=key).acquire())
    await connected.wait()

run(main())
"""
    assert run_clean(HEAD + source, kind, any_server.port, key, swallowed, timeout=20) == ""


@pytest.mark.slow
@pytest.mark.parametrize("kind", LOOPS)
def test_a_handshake_that_starts_during_shutdown_ends_before_the_loop(
    any_server: Server, key: str, kind: str
) -> None:
    """The last release reconnects after the runner has cancelled all tasks, so only the session can wait for it."""
    source = """
from aioredlock_c import _core

class Stubborn(redis.asyncio.Connection):
    hangs, swallowed = False, 0

    async def connect(self, *arguments, **options):
        await super().connect(*arguments, **options)
        for _ in range(2 * self.hangs):
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                Stubborn.swallowed += 1

pool = redis.asyncio.ConnectionPool(connection_class=Stubborn, host="127.0.0.1", port=port)
lock = Redisson(redis.asyncio.Redis(connection_pool=pool), key=key)

async def disconnect_at_shutdown():
    try:
        yield
    finally:
        Stubborn.hangs = True
        (session,) = _core._sessions()
        session._link.transport.abort()

async def main():
    assert await lock.acquire()
    await pool.disconnect()
    main.kept = disconnect_at_shutdown()
    await anext(main.kept)
    return asyncio.get_running_loop()

loop = run(main())
print(Stubborn.swallowed > 0, len(asyncio.all_tasks(loop)))
"""
    done = run_program(HEAD + source, kind, any_server.port, key, timeout=20)
    assert any_server.admin().delete(on_server(key))  # the release has never had a connection
    assert done.stdout.split() == ["True", "0"], done.stderr
    assert "Traceback" not in done.stderr


BARE = {
    "used": "async with lock: pass",
    "held": "assert await lock.acquire()",
    "waited for": "assert await lock.acquire(); begin(again.acquire())",
    "acquiring": "await lock.acquire(); await lock.release(); begin(lock.acquire())",
    "releasing": "assert await lock.acquire(); begin(lock.release())",
    "asking": "assert await lock.acquire(); begin(lock.extend(2)); begin(again.locked())",
}


@pytest.mark.parametrize("kind", LOOPS)
@pytest.mark.parametrize("point", list(BARE))
@pytest.mark.slow
def test_a_bare_loop_close_at_any_point(any_server: Server, key: str, point: str, kind: str) -> None:
    """Without `shutdown_asyncgens()`, the only symptom is the transport's ResourceWarning, and the key expires."""
    source = """
import warnings
warnings.simplefilter("always")
if kind == "uvloop":
    import uvloop
    loop = uvloop.new_event_loop()
else:
    loop = asyncio.new_event_loop()
lock, again = Redisson(client, key=key, ex=1), Redisson(client, key=key, ex=1, retry_count=None)
kept = []

def begin(call):
    kept.append(call)
    call.send(None)

async def main():
    POINT

loop.run_until_complete(main())
loop.close()
assert lock.is_locked() in (True, False) and lock.remaining() >= 0.0
for call in kept:
    call.close()
del lock, again
gc.collect()
""".replace("POINT", BARE[point])
    done = run_program(HEAD + source, kind, any_server.port, key, flags=("-X", "dev"))
    assert done.returncode == 0, done.stderr
    assert set(re.findall(r"(\w+Warning)", done.stderr)) <= {"ResourceWarning"}, done.stderr
    assert not re.search(
        "Fatal|SystemError|Exception ignored|Traceback|never awaited|destroyed", done.stderr
    ), done.stderr
    eventually(lambda: value_of(any_server, key) is None)
