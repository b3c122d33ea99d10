"""Python code on the calling thread: observers, queries, and the rollback of an interrupted acquire."""

import contextvars
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from support.programs import run_clean
from support.waiting import eventually

from aioredlock_c import watch_locks
from aioredlock_c.sync import Lock

pytestmark = pytest.mark.portable


@pytest.fixture
def client(any_server):
    with redis.Redis(port=any_server.port) as client:
        yield client


def test_a_blocked_observer_delays_only_its_own_thread(client, key):
    blocked, resume, seen = threading.Event(), threading.Event(), []

    def observer(event):
        seen.append(event.key)
        if event.key == key:
            with Lock(client, f"{key}-inside"):
                blocked.set()
                resume.wait(30)

    def use(name):
        with Lock(client, name):
            pass

    stop = watch_locks(observer, client)
    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(use, key)
        assert blocked.wait(30)
        use(f"{key}-other")
        resume.set()
        slow.result()
    stop()
    assert seen == [key, f"{key}-other", f"{key}-other", key]


def test_queries_see_the_callers_context(client, key):
    request, seen = contextvars.ContextVar("request", default=None), set()

    class Traced(redis.Redis):
        def execute_command(self, *arguments, **options):
            seen.add((request.get(), threading.get_ident()))
            return super().execute_command(*arguments, **options)

    request.set(7)
    with Lock(Traced(connection_pool=client.connection_pool), key) as lock:
        assert lock.locked() and lock.owned() and lock.owner() and lock.fence()
    assert seen == {(7, threading.get_ident())}


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("commands", [1, 2, 5])
def test_an_interrupted_waiter_leaves_a_holder_with_the_same_token(client, key, commands):
    countdown = [commands]

    class Interrupted(redis.Redis):
        def parse_response(self, *arguments, **options):
            reply = super().parse_response(*arguments, **options)
            countdown[0] -= 1
            if countdown[0] == 0:
                raise KeyboardInterrupt
            return reply

    holder = Lock(client, key, timeout=60)
    assert holder.acquire(token="job-7")
    with pytest.raises(KeyboardInterrupt):
        Lock(Interrupted(connection_pool=client.connection_pool), key, 60, sleep=0).acquire(token="job-7")
    assert holder.owned()
    holder.release()


@pytest.mark.parametrize("token", [None, "mine"])
def test_an_interruption_in_a_subclasses_acquire_leaves_no_key(client, key, token):
    class Own(Lock):
        def acquire(self):
            super().acquire(token=token)
            raise KeyboardInterrupt

    lock = Own(client, key, timeout=60)
    with pytest.raises(KeyboardInterrupt), lock:
        pytest.fail("entered")
    eventually(lambda: not client.exists(key))


def test_an_observers_error_is_logged_but_a_signal_handlers_propagates(client, key, caplog):
    def time_limit(*_):
        raise TimeoutError

    previous = signal.signal(signal.SIGUSR1, time_limit)
    stops = [watch_locks(lambda event: 1 / 0), watch_locks(lambda event: signal.raise_signal(signal.SIGUSR1))]
    try:
        with pytest.raises(TimeoutError), Lock(client, key):
            pytest.fail("entered")
    finally:
        for stop in stops:
            stop()
        signal.signal(signal.SIGUSR1, previous)
    assert "ZeroDivisionError" in caplog.text
    eventually(lambda: not client.exists(key))


def test_a_forked_worker_flushes_its_log_records(any_server, key):
    source = """
import logging, multiprocessing, sys, time, redis
from aioredlock_c.sync import Lock

class Slow(logging.Handler):
    def emit(self, record):
        time.sleep(0.1)
        print(record.getMessage(), flush=True)

def work():
    lock = Lock(redis.Redis(port=int(sys.argv[1])), sys.argv[2])
    lock.acquire()
    lock.redis.delete(lock.name)
    lock.owned()

logging.getLogger("aioredlock_c").addHandler(Slow())
multiprocessing.get_context("fork").Process(target=work).start()
"""
    assert "was lost" in run_clean(source, any_server.port, key, flags=())
