"""Synchronous locks among greenlets: a program, because a patch cannot be undone.

Its arguments are a library, a statement that patches, what comes before the patch ("nothing", "imports" or "a lock"),
the addresses as JSON, a key, and the scenarios to run, by default all of SCENARIOS.
"""

import _thread
import contextlib
import faulthandler
import importlib
import json
import os
import sys
import time

start_system_thread, native_sleep = _thread.start_new_thread, time.sleep
name, patch, before_patch, addresses, key, *chosen = sys.argv[1:]
addresses = json.loads(addresses)
faulthandler.dump_traceback_later(45, exit=True)

if before_patch != "nothing":
    import redis

    from aioredlock_c import sync

    if before_patch == "a lock":
        with sync.Lock(redis.Redis("127.0.0.1", addresses["port"]), key):
            pass
library = importlib.import_module(name)
exec(
    patch,
    {
        "patch": importlib.import_module("gevent.monkey").patch_all
        if name == "gevent"
        else library.monkey_patch
    },
)

import logging  # noqa: E402
import threading  # noqa: E402

import redis  # noqa: E402
from redis.exceptions import LockError  # noqa: E402

from aioredlock_c import LockLostError, stats, sync  # noqa: E402

logging.disable(logging.WARNING)
SCENARIOS = []


def scenario(function):
    SCENARIOS.append(function.__name__)
    return function


def connect(**options):
    return redis.Redis("localhost", addresses["port"], **options)


client = connect()


def join(greenlet):
    return greenlet.get() if name == "gevent" else greenlet.wait()


def together(*functions):
    return [join(each) for each in [library.spawn(function) for function in functions]]


def until(condition):
    while not condition():
        library.sleep(0.002)


def raises(error, function):
    try:
        function()
    except error:
        return True
    return False


def every_lock(client, prefix=key):
    """Return locks that each admit one holder. redis-py's shows that the combination of patches is usable at all."""
    return {
        "redis-py": client.lock(f"{prefix}-theirs", timeout=60, sleep=0.002),
        "Lock": sync.Lock(client, f"{prefix}-lock"),
        "timed Lock": sync.Lock(client, f"{prefix}-timed", timeout=60, thread_local=False),
        "RLock": sync.RLock(client, f"{prefix}-rlock"),
        "MultiLock": sync.MultiLock(client, [f"{prefix}-a", f"{prefix}-b"]),
        "write": sync.ReadWriteLock(client, f"{prefix}-rw").write,
        "Semaphore": sync.Semaphore(client, f"{prefix}-permits", 1),
    }


def take_turns(lock, inside, label):
    for _ in range(2):
        with lock:
            inside.append(None)
            library.sleep(0.001)
            assert len(inside) == 1, f"two holders of {label}"
            inside.pop()


def contend(client):
    for label, lock in every_lock(client).items():
        if label == "redis-py" and time.sleep is native_sleep:  # its waiter would block the holder
            take_turns(lock, [], label)
            continue
        inside = []
        others = [library.spawn(take_turns, lock, inside, label) for _ in range(2)]
        take_turns(lock, inside, label)  # the main greenlet too
        for each in others:
            join(each)
        assert not lock.locked()


@scenario
def greenlets_take_turns():
    contend(client)
    inside = []

    @sync.locked(client, key)
    def decorated():
        take_turns(contextlib.nullcontext(), inside, "locked")

    def with_token():
        lock = sync.Lock(client, key, timeout=60, sleep=0.002)
        lock.acquire(token=os.urandom(8).hex())
        take_turns(contextlib.nullcontext(), inside, "a user token")
        lock.release()

    together(decorated, decorated, with_token, with_token)


@scenario
def each_greenlet_is_an_owner():
    rlock, both, permits = sync.RLock(client, key), sync.ReadWriteLock(client, key + "-rw"), key + "-permits"
    semaphore = sync.Semaphore(client, permits, 2)

    def other_greenlet():
        assert not rlock.acquire(blocking=False) and raises(LockError, rlock.release)
        assert not both.write.acquire(blocking=False) and raises(LockError, both.read.release)
        return semaphore.acquire()

    def owner():
        with rlock, rlock, both.read:
            own = semaphore.acquire()
            (other,) = together(other_greenlet)
            semaphore.release()
            assert not own.is_locked() and other.is_locked()
            other.release()
        with sync.Lock(client, key):
            assert raises(RuntimeError, sync.Lock(client, key).acquire)  # a self-deadlock

    together(owner)
    owner()


@scenario
def thread_local_is_as_in_redis_py():
    def seen_by_another(lock):
        lock.acquire()
        # Some versions of redis-py raise AttributeError in a greenlet that has no token.
        (is_refused,) = together(lambda: raises((LockError, AttributeError), lock.release))
        if is_refused:
            lock.release()
        return is_refused

    for thread_local in True, False:
        theirs = seen_by_another(client.lock(key, timeout=60, thread_local=thread_local))
        assert seen_by_another(sync.Lock(client, key, thread_local=thread_local)) == theirs


@scenario
def a_waiter_is_killed_or_times_out():
    def time_out(lock):
        with library.Timeout(0.01):
            lock.acquire()

    for label, lock in every_lock(client).items():
        if label != "redis-py":
            with lock:
                victim = library.spawn(lock.acquire)
                assert together(lambda lock=lock: raises(library.Timeout, lambda: time_out(lock))) == [True]
                victim.kill()
            with lock:  # neither has taken it
                pass
    until(lambda: not stats(client)["waiting_now"])


@scenario
def the_pool_stays_usable():
    """The I/O thread sends some queries through the client's pool, and gevent's sockets belong to one thread."""
    fresh, other = connect(), connect()

    def send_blocking_command():
        assert fresh.blpop([key + "-empty"], 0.01) is None

    with sync.Lock(fresh, key):
        for _ in range(2):  # on a new connection, and on one that the application has used
            # The self-deadlock is certain only after a query.
            assert raises(RuntimeError, sync.Lock(fresh, key, timeout=60).acquire)
            assert raises(RuntimeError, sync.Lock(other, key).acquire)
            fresh, other = other, fresh
            send_blocking_command()
            fresh, other = other, fresh


def in_system_threads(*functions):
    """Start each function in a system thread, and return a function that waits for all of them."""
    outcomes = []

    def run(function):
        try:
            outcomes.append(function() and None)
        except BaseException as error:
            outcomes.append(error)

    def wait():
        until(lambda: len(outcomes) == len(functions))
        for error in filter(None, outcomes):
            raise error

    for function in functions:
        start_system_thread(run, (function,))
    return wait


@scenario
def system_threads_take_turns_with_greenlets():
    """Each thread has its own client, as gevent's sockets demand of redis-py too."""
    inside = {label: [] for label in every_lock(client)}

    def work():
        for label, lock in every_lock(connect()).items():
            if label != "redis-py":
                take_turns(lock, inside[label], label)

    wait = in_system_threads(work, lambda: together(work, work))
    work()
    wait()


@scenario
def a_lease_is_renewed_and_its_loss_reported():
    own, lost = connect(), []
    lock = sync.Lock(own, key, lease=0.6, on_lost=lambda lock, error: lost.append(error))
    lock.acquire()
    until(lambda: stats(own)["renewals"] or lost)
    client.delete(key)
    until(lambda: lost)
    assert raises(LockLostError, lock.release)


@scenario
def a_lost_connection_is_replaced():
    own = connect(client_name=key)
    with sync.Lock(own, key):
        for each in client.client_list():
            if each["name"] == key:
                client.client_kill_filter(each["id"])
    with sync.Lock(own, key):
        pass


@scenario
def tls():
    secure = redis.Redis("localhost", addresses["tls"], ssl=True, ssl_ca_certs=addresses["authority"])
    try:
        secure.ping()
    except Exception:  # some combinations break TLS in redis-py itself
        assert "ssl" in patch or before_patch != "nothing"
        return
    lock, inside = sync.RLock(secure, key), []
    together(*[lambda: take_turns(lock, inside, "RLock")] * 2)


@scenario
def fork():
    with sync.RLock(client, key) as hold:
        if (child := os.fork()) == 0:
            try:
                if name == "eventlet":
                    library.hubs.use_hub()  # its epoll instance would be shared
                lock, inside = sync.RLock(connect(), key + "-child"), []
                together(*[lambda: take_turns(lock, inside, "RLock")] * 2)
                os._exit(hold.is_locked())
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
        assert hold.is_locked()


@scenario
def exit_releases():
    """The test checks that no key is left."""
    global forgotten
    forgotten = sync.Lock(client, key)
    forgotten.acquire()
    library.spawn(sync.Lock(client, key).acquire)
    until(lambda: stats(client)["waiting_now"])


# ---- on request ----


def first_use_in_a_system_thread():
    library.sleep(0)  # creates the hub: gevent can deadlock if two threads create the first ones at once
    in_system_threads(lambda: take_turns(sync.Lock(connect(), key), [], "Lock"))()


def waiters_fill_gevents_thread_pool():
    pool = library.get_hub().threadpool
    take_turns(sync.Lock(client, key), [], "Lock")
    pool.maxsize = 1
    pool.apply(take_turns, (sync.Lock(connect(), key), [], "Lock"))


def threads_work_while_the_main_thread_blocks():
    def work():
        with sync.Lock(connect(), key + "-other"):
            pass

    with sync.Lock(client, key):
        thread = threading.Thread(target=work)
        thread.start()
        thread.join()


def greenlets_without_a_hub_act_for_their_thread():
    lock = sync.RLock(client, key)
    with lock:
        assert importlib.import_module("greenlet").greenlet(lambda: lock.acquire(blocking=False)).switch()
        lock.release()


def sentinel():
    contend(redis.Sentinel(list(map(tuple, addresses["sentinels"]))).master_for("mymaster"))


def cluster():
    nodes = redis.RedisCluster("127.0.0.1", addresses["cluster"])
    contend(nodes)
    nodes.client_kill_filter(_type="normal", target_nodes=nodes.PRIMARIES)
    contend(nodes)  # a reconnection checks the slots through the client's pool


for each in chosen or SCENARIOS:
    print(each, flush=True)
    globals()[each]()
