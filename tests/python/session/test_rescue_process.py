"""The rescue thread does not harm its process: signals, forks, exits, and races with the application's threads."""

import signal
import sys

import pytest
from support import gil
from support.gil import needs_gil
from support.programs import run_clean, start
from support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]
tls_server = gil.tls_server

# Without the watchdog thread, every renewal for a blocked loop is a rescue, also in a build without the GIL.
HEAD = """
import asyncio, contextlib, ctypes, logging, os, pathlib, random, signal, sys, threading, time
import redis.asyncio
from aioredlock_c import Lock, LockError, ReadWriteLock, aclose, stats, sync
from aioredlock_c._session import watchdog

logging.disable()
watchdog.wake = lambda *_: None
url, libc = sys.argv[1], ctypes.PyDLL(None)
os.environ["SSL_CERT_FILE"] = os.devnull

def keep_gil(seconds):
    libc.usleep(round(seconds * 1e6))

async def held(name, lease):
    await (lock := Lock(redis.asyncio.from_url(url), name, lease=lease)).acquire()
    return lock

async def frequent_rescues(name):
    clients = [redis.asyncio.from_url(url) for _ in range(8)]
    for lease in 10, 0.1:  # connect first
        locks = [Lock(client, f"{name}-{lease}-{n}", lease=lease) for n, client in enumerate(clients)]
        await asyncio.gather(*(lock.acquire() for lock in locks))
    return locks

def rescue_threads():
    return [task for task in pathlib.Path("/proc/self/task").iterdir() if name_of(task) == "arl-rescue\\n"]

def name_of(task):
    with contextlib.suppress(OSError):
        return (task / "comm").read_text()
"""


def run(source, server, *arguments):
    return run_clean(
        HEAD + source,
        server.url,
        *arguments,
        flags=("-W", "always::DeprecationWarning:__main__"),
        timeout=120,
    )


RACES = """
LEASE, rescued, deadline = 0.3, [], time.monotonic() + 8
admin = redis.from_url(url)

async def task(client, number):
    name = f"{threading.get_ident()}-{number % 6}"
    lock = Lock(client, name, lease=LEASE) if number % 3 else ReadWriteLock(client, name, lease=LEASE).read
    with contextlib.suppress(redis.RedisError):
        async with lock as hold:
            await asyncio.sleep(0)
            if number < 2:  # continue in the middle of a rescue, or just after it
                end = time.monotonic() + hold.remaining() - LEASE / 3 + random.choice([0.004, 0.1]) * random.random()
                while time.monotonic() < end:
                    keep_gil(0.0003), hold.remaining(), stats(client)
                if random.random() < 0.1:
                    admin.client_kill_filter(_type="pubsub")
                elif random.random() < 0.2:
                    await aclose(client)

async def main():
    async with redis.asyncio.from_url(url) as client:
        await asyncio.gather(*(task(client, number) for number in range(12)))
        rescued.append(stats(client)["standby_renewals"])

def goes_on():
    return time.monotonic() < deadline or sum(rescued) < 20

def run_loops():
    while goes_on():
        asyncio.run(main())

threads = [threading.Thread(target=run_loops) for _ in range(3)]
for thread in threads:
    thread.start()
while goes_on():
    with contextlib.suppress(redis.RedisError), sync.Lock(admin, "sync", lease=LEASE):
        keep_gil(0.28 if random.random() < 0.01 else 0.001)
for thread in threads:
    thread.join()
print(sum(rescued))
"""


def test_races_with_acquires_releases_and_disconnects(tls_server):
    """`make sanitize-threads` runs this under the thread sanitizer."""
    assert int(run(RACES, tls_server)) >= 20


SIGNALS = """
async def main():
    lock = await held("job", 1)
    redis.from_url(url).config_set("maxclients", 1)  # the server drops each new connection
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    keep_gil(1.2)
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    (thread,) = rescue_threads()
    print((thread / "status").read_text().partition("SigBlk:")[2].split()[0])
    assert not signal.pthread_sigmask(signal.SIG_BLOCK, [])

asyncio.run(main())
"""


def test_the_thread_gets_no_signal(tls_server):
    mask = int(run(SIGNALS, tls_server), 16)
    assert {each for each in range(1, 32) if not mask >> each - 1 & 1} == {signal.SIGKILL, signal.SIGSTOP}


@pytest.mark.wall_clock
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_a_killed_or_suspended_process_frees_its_lock_within_a_lease(tls_server, number):
    admin = tls_server.server.admin()
    source = (
        "with sync.Lock(redis.from_url(url), 'job', lease=1): keep_gil(1.5), print(flush=True), keep_gil(60)"
    )
    with start(HEAD + source, tls_server.url) as process:
        try:
            assert process.stdout.readline() and admin.exists("job")
            process.send_signal(number)
            eventually(lambda: not admin.exists("job"), 1.3)
        finally:
            process.kill()


FORK = """
from support.exclusion import assert_exclusive
client = redis.from_url(url)
with sync.Lock(client, "parent", lease=1) as inherited:
    if (child := os.fork()) == 0:
        assert_exclusive(not inherited.is_locked())
        assert not rescue_threads()
        with sync.Lock(client, "child", lease=1):
            keep_gil(1.6)
        os._exit(0)
    keep_gil(1.6)
print(os.waitpid(child, 0)[1])
"""


@needs_gil
@pytest.mark.wall_clock
def test_both_sides_of_a_fork_are_rescued_without_a_warning(tls_server):
    assert run(FORK, tls_server) == "0\n"


FORKS_IN_C = """
import ssl

def sockets():
    return sum(each.is_socket() for each in pathlib.Path("/proc/self/fd").iterdir())

async def main():
    locks, statuses = await frequent_rescues("job"), set()
    for _ in range(300):
        if (child := libc.fork()) == 0:
            signal.alarm(20)
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            os._exit(sockets() > len(locks) + 2 or locks[0].is_locked())  # the loop has two sockets
        statuses.add(os.waitpid(child, 0)[1])
    print(statuses)

url = url.replace("localhost", "127.0.0.1")  # so that no Python thread resolves it
asyncio.run(main())
"""


def test_a_fork_by_c_code_inherits_neither_a_mutex_nor_a_connection(tls_server):
    assert run(FORKS_IN_C, tls_server) == "{0}\n"


EXITS = """
async def main(number):
    locks = await frequent_rescues(number)
    keep_gil(0.06 + 0.0005 * number)
    (libc.exit if sys.argv[2] == "C" else sys.exit)(0)

print({os.waitpid(os.fork() or asyncio.run(main(number)), 0)[1] for number in range(30)})
"""


@pytest.mark.parametrize("caller", ["C", "Python"])
def test_forked_processes_that_exit_during_a_rescue(tls_server, caller):
    assert run(EXITS, tls_server, caller) == "{0}\n"


LONG_SCANS = """
async def main():
    client = redis.asyncio.from_url(url)
    locks = [Lock(client, str(number), lease=600) for number in range(300_000)]
    for first in range(0, len(locks), 1000):
        await asyncio.gather(*(lock.acquire() for lock in locks[first : first + 1000]))
    for number in range(10):
        await (short := Lock(client, f"short-{number}", lease=0.05)).acquire()
        keep_gil(0.2), short.remaining()
    print(all(lock.is_locked() for lock in locks), flush=True)
    os._exit(0)

asyncio.run(main())
"""


@pytest.mark.exact
def test_scans_of_very_many_leases_leave_the_engine_to_the_application(tls_server):
    assert run(LONG_SCANS, tls_server.server) == "True\n"


# Like the master of uWSGI, these handlers fork with Python's hooks and then run no Python code. The last runs first.
HOST_FORKS = """
import atexit
(lock := sync.Lock(redis.from_url(url), "job", lease=1)).acquire()
os.register_at_fork(after_in_child=lambda: os._exit(0))
atexit.register(lambda: print(lock.is_locked()))
atexit.register(time.sleep, 1.6)
atexit.register(os.fork)
"""


@pytest.mark.portable
@pytest.mark.wall_clock
@pytest.mark.skipif(
    sys.version_info >= (3, 12), reason="an exit handler cannot fork without a warning or an error"
)
def test_renewal_continues_after_a_fork_by_the_host_program(tls_server):
    assert run(HOST_FORKS, tls_server) == "True\n"
