"""The I/O thread of synchronous locks at exit, and when it is stalled."""

import os

import pytest
from session.fresh_process import PATCHES, run_fresh
from support.exclusion import assert_exclusive

# Registered before the import, so it runs after every handler that the package registers.
EARLY_HANDLER = "import atexit; atexit.register(lambda: at_exit())\n"
SUCCESSOR_ID = "0000000000000001"  # a waiter with an odd connection ID needs no heartbeat


@pytest.mark.slow
@pytest.mark.portable
@pytest.mark.parametrize("library", ["threading", "gevent"])
@pytest.mark.wall_clock
def test_locks_work_until_the_last_exit_handler(any_server, key, library):
    source = """
def at_exit():
    global late
    renewals = stats(client)["renewals"]
    until(lambda: stats(client)["renewals"] > renewals or not lock.is_locked())
    waiter.join()
    late = Lock(client, key + "-late")
    print(lock.is_locked(), results, late.acquire())

logging.disable(logging.WARNING)  # "was never released"
lock, results = Lock(client, key, timeout=2, renew=True), []
lock.acquire()
waiter = threading.Thread(target=lambda: results.append(Lock(client, key).acquire(blocking_timeout=0.5)), daemon=True)
waiter.start()
"""
    output = run_fresh(source, any_server, key, before=EARLY_HANDLER, library=library)
    assert_exclusive(not output.startswith("True [True]"))
    assert output == "True [False] True\n"
    assert not any_server.admin().exists(key, f"{key}-late")


@pytest.mark.slow
@pytest.mark.wall_clock
@pytest.mark.parametrize(
    "other_lock", ["", 'Lock(client, key + "-timed", timeout=60).acquire()'], ids=["alone", "timed"]
)
def test_the_next_waiter_gets_the_lock_before_the_program_exits(any_server, key, other_lock):
    """After a long, contended hold the key stays free for polling clients first, and the grant follows later."""
    source = f"""
{other_lock}
other = redis.Redis(host="127.0.0.1", port=port)
first = Lock(other, key, thread_local=False)
first.acquire()
threading.Thread(target=lambda: (until(lambda: stats(client)["queued_now"]), first.release())).start()
with Lock(client, key):
    other.rpush(key + ":arl-queue", "{SUCCESSOR_ID} successor 10000")
    time.sleep(2.7)  # a hold of this length is always followed by that gap
"""
    admin = any_server.admin()
    with admin.pubsub() as successor:
        successor.subscribe(f"arl:{SUCCESSOR_ID}")
        assert successor.get_message(timeout=10)
        run_fresh(source, any_server, key)
    holder = admin.get(key)
    admin.delete(key, *admin.keys(f"{key}*"))
    assert holder == "successor"


@pytest.mark.slow
@pytest.mark.portable
def test_exit_is_silent_while_daemon_threads_work(any_server, key, monkeypatch):
    # At exit, CPython ends a daemon thread in the middle of a call, such as a write. The call's arguments then leak.
    monkeypatch.setenv("ASAN_OPTIONS", os.environ.get("ASAN_OPTIONS", "") + ":detect_leaks=0")
    source = """
from aioredlock_c._io_thread.thread import on_exit

def work():
    while True:
        with Lock(client, key):
            pass

on_exit(lambda: asyncio.sleep(3600))  # the exit does not wait for it
for _ in range(3):
    threading.Thread(target=work, daemon=True).start()
until(lambda: stats(client)["acquired"] > 20)
"""
    run_fresh(source, any_server, key)
    admin = any_server.admin()
    admin.delete(key, *admin.keys(f"{key}*"))


@pytest.mark.portable
@pytest.mark.slow
def test_a_finalizer_at_shutdown_does_not_hang(any_server, key):
    source = """
import gc

class Cycle:
    def __del__(self):
        try:
            Lock(client, key).acquire()
        except RuntimeError as error:
            print(error)

with Lock(client, key):
    pass
gc.set_threshold(10**9)  # only the collection at shutdown finds the cycle
cycle = Cycle()
cycle.itself = cycle
del cycle
"""
    assert "during interpreter shutdown" in run_fresh(source, any_server, key)


def test_discarding_exit_handlers_releases_nothing(any_server, key):
    source = """
import atexit

with Lock(client, key) as lock:
    atexit._clear()
    assert lock.owned()
os._exit(0)
"""
    run_fresh(source, any_server, key)


@pytest.mark.slow
@pytest.mark.parametrize("library", PATCHES)
@pytest.mark.wall_clock
def test_the_watchdog_covers_a_stalled_io_thread(any_server, key, library):
    source = """
from aioredlock_c._io_thread.thread import submit

def stall():
    while lock.is_locked() and stats(client)["standby_renewals"] < 2:
        native_sleep(0.01)

messages, client = [], redis.Redis(host="localhost", port=port)
handle_records(lambda record: messages.append(record.getMessage()))
with Lock(client, key, timeout=1.5, renew=True, thread_local=False) as lock:
    submit(stall)
    until(lambda: messages)
    assert lock.owned(), messages
print(messages[0])
"""
    before = "from aioredlock_c._compat.greenlets import unpatched; native_sleep = unpatched('time').sleep\n"
    message = run_fresh(source, any_server, key, before=before, library=library)
    assert message.startswith("synchronous locks were stalled") and "asyncio" not in message


@pytest.mark.slow
@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_the_watchdogs_connections_leak_no_hubs(any_server, key, library):
    source = """
import psutil
from aioredlock_c._core import _sessions
from aioredlock_c._session import watchdog

async def reconnect(route):
    for _ in range(30):
        (await route.connect()).transport.abort()
        await asyncio.sleep(0)
        open_files.append(psutil.Process().num_fds())

open_files = []
with Lock(client, key):
    until(lambda: watchdog._service._watchdog)
    loop = watchdog._service._watchdog._loop
    loop.call_soon_threadsafe(loop.create_task, reconnect(_sessions()[0].route))
    until(lambda: len(open_files) == 30)
assert open_files[-1] - open_files[0] < 20, open_files
"""
    run_fresh(source, any_server, key, library=library)


@pytest.mark.mutual_exclusion
@pytest.mark.slow
def test_callers_get_an_error_while_the_selector_fails(any_server, key):
    """On Windows, select() fails while it has more than 512 sockets."""
    before = """
import selectors

class Limited(selectors.SelectSelector):
    limit = 512

    def select(self, timeout=None):
        Limited.count = len(self.get_map())
        if self.count > self.limit:
            raise ValueError("too many file descriptors in select()")
        return super().select(timeout)

selectors.DefaultSelector = Limited
"""
    source = """
from aioredlock_c._session.session import Session
from aioredlock_c.sync import RLock, Semaphore

Session._share_socket = lambda *_: False  # as on Windows; otherwise a caller needs no selector

def fail(function):
    try:
        function()
    except RuntimeError as error:
        errors.append(str(error))

logging.disable()
errors, held, released = [], Lock(client, key, lease=60), Lock(client, key + "-released", lease=60)
held.acquire(), released.acquire()
waiters = [threading.Thread(target=fail, args=[kind(client, key).acquire]) for kind in (Lock, RLock)]
for waiter in waiters:
    waiter.start()
until(lambda: stats(client)["waiting_now"] == 2)

Limited.limit = Limited.count  # no room for a second lock connection
other = redis.Redis(host="127.0.0.1", port=port)
fail(Lock(other, key + "-other").acquire)
Limited.limit -= 1  # the second connection closes again, which would end the failure
fail(Semaphore(client, key + "-permits", 2).acquire)
fail(released.release)
for waiter in waiters:
    waiter.join()
assert len(errors) == 5 and all("too many file descriptors" in each for each in errors), errors

Limited.limit = 512
held.release()
for name in key, key + "-released", key + "-other":  # the failed calls have left nothing locked
    with Lock(other, name):
        pass
print(errors[0])
"""
    message = run_fresh(source, any_server, key, before=before)
    assert "share one client" in message
