"""A program whose threads contend for a few locks under one kind of fault, or all. See test_sync_storm.py.

    python storm.py PORT UNIX_PATH SECONDS FAULT,...

A holder also takes an flock() on a file of the same name, so a second holder is noticed in any process. Leases outlast
the run, so a key that is left behind blocks its waiters, and expiry can neither excuse an overlap nor hide a leak.
"""

import collections
import contextlib
import faulthandler
import fcntl
import gc
import logging
import os
import random
import signal
import socket
import sys
import tempfile
import threading
import time
import traceback
import warnings

import redis
from support.exclusion import assert_exclusive
from support.turns import on_loop, session_of
from support.waiting import eventually

from aioredlock_c.sync import Lock

THREADS = 4
LEASE = 3600  # seconds
TIMEOUT = 60  # seconds
MIN_FAULTS, MIN_BLOCKS = 3, 30  # of each kind, and of each thread, however slow the machine is
# Both long keys overflow a small send buffer. Behind the longer one, the engine sends nothing until the reply.
KEY_PADDINGS = [0] * 10 + [5_000, 50_000]


class TimeLimitError(Exception):
    """Raised by a signal handler, like Celery's soft time limit."""


class Storm:
    def __init__(self, port, unix_path, directory):
        self.admin = redis.Redis(port=port, client_name="admin")
        # Two sessions, so that locks meet on the server as well as in one engine.
        self.clients = [
            redis.Redis(port=port, socket_timeout=TIMEOUT),
            redis.Redis(unix_socket_path=unix_path, socket_timeout=TIMEOUT),
        ]
        self.directory, self.counts = directory, collections.Counter()
        self.finishing, self.interruptible = False, False
        self.tolerated = ()

    # ---- the work ----

    def use_lock(self, number):
        # Mostly its own key, because only an acquire without a local rival begins on the calling thread.
        stem, padding = random.choice(["a", "b", *[f"own{number}"] * 4]), random.choice(KEY_PADDINGS)
        name = stem + "-" * padding
        lock = Lock(random.choice(self.clients), name, lease=LEASE, blocking=random.random() < 0.8)
        is_main = number == 0
        with open(os.path.join(self.directory, f"{stem}-{padding}"), "w") as file:
            try:
                try:
                    if is_main:
                        self.interruptible = True
                    with lock:
                        self.work(file, is_main)
                finally:
                    if is_main:
                        self.interruptible = False
            except TimeLimitError:
                self.counts["signal"] += 1
            except redis.exceptions.LockNotOwnedError:
                raise
            except redis.exceptions.LockError:
                assert not lock.blocking
            except self.tolerated:
                pass
            else:
                self.counts[number] += 1

    def work(self, file, is_main):
        if is_main:
            self.interruptible = False
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            assert_exclusive(False, f"two holders of {file.name}")
        if random.random() < 0.2:
            time.sleep(0.0003)
        fcntl.flock(file, fcntl.LOCK_UN)
        if is_main:
            self.interruptible = True

    def on_signal(self, _, frame):
        # On Python 3.14 `with` itself has a gap between the end of __enter__ and the block, which no lock can close.
        may_be_in_gap = sys.version_info[:2] == (3, 14) and frame.f_code is self.use_lock.__code__
        if self.interruptible and not may_be_in_gap:
            self.interruptible = False
            raise TimeLimitError

    def repeat(self, number):
        while not self.finishing:
            self.use_lock(number)

    # ---- the faults ----

    def kill(self):
        for line in self.admin.client_list():
            if line["name"] != "admin" and random.random() < 0.5:
                self.counts["kill"] += self.admin.client_kill_filter(_id=line["id"])
        time.sleep(0.05)  # a connection that breaks at once is replaced only after a backoff

    def flush(self):
        self.counts["flush"] += self.admin.script_flush()

    def oom(self):
        self.admin.config_set("maxmemory", 1)
        time.sleep(0.002)
        self.counts["oom"] += self.admin.config_set("maxmemory", 0)

    def signal(self):
        for _ in range(10):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            time.sleep(random.uniform(0, 0.001))

    def fork(self):
        if (child := os.fork()) == 0:
            signal.alarm(TIMEOUT)
            for _ in range(5):
                self.use_lock("child")
            self.await_releases()
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        self.counts["fork"] += 1

    def short(self):
        def shrink(session):
            if session is not None and session._link is not None:
                sock = session._link.transport.get_extra_info("socket")
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)

        on_loop(
            shrink, session_of(self.clients[1])
        )  # on TCP, delayed acknowledgements would stall each write
        self.counts["short"] += 1

    def inject(self, faults, seconds):
        end = time.monotonic() + seconds
        while (
            time.monotonic() < end
            or any(self.counts[fault] < MIN_FAULTS for fault in faults)
            or any(self.counts[number] < MIN_BLOCKS for number in range(THREADS))
        ):
            getattr(self, random.choice(faults))()
            time.sleep(random.uniform(0, 0.01))
        self.finishing = True

    # ---- the run ----

    def sessions(self):
        return list(filter(None, map(session_of, self.clients)))

    def await_releases(self):
        on_loop(int)  # after the rollbacks
        eventually(lambda: all(session._is_idle() for session in self.sessions()), TIMEOUT, "not idle")

    def descriptors(self):
        """Return the number of open descriptors without a lock connection."""
        self.await_releases()
        for session in self.sessions():
            on_loop(session._close)
        for client in self.clients:
            client.connection_pool.disconnect()
        gc.collect()
        on_loop(int)
        return len(os.listdir("/dev/fd"))

    def run(self, faults, seconds):
        self.admin.ping()
        for client in self.clients:  # starts the background threads
            with Lock(client, "warm-up"):
                pass
        before = self.descriptors()
        self.tolerated += (redis.ConnectionError,) * ("kill" in faults)
        self.tolerated += (redis.exceptions.OutOfMemoryError,) * ("oom" in faults)
        signal.signal(signal.SIGUSR1, self.on_signal)
        threads = [threading.Thread(target=self.repeat, args=[number]) for number in range(1, THREADS)]
        threads.append(threading.Thread(target=self.inject, args=[faults, seconds]))
        for thread in threads:
            thread.start()
        self.repeat(0)
        for thread in threads:
            thread.join()
        self.await_releases()
        left = [key[:40] for key in self.admin.keys() if b":arl-" not in key]
        assert not left, left
        eventually(lambda: self.descriptors() <= before, what="descriptors are left")
        print(dict(self.counts))


def fail(error):
    traceback.print_exception(error)
    sys.stderr.flush()
    os._exit(1)


def main():
    port, unix_path, seconds, faults = sys.argv[1:]
    faulthandler.register(signal.SIGALRM, chain=True)  # a hang ends the process, with every thread's stack
    signal.alarm(int(float(seconds)) + 2 * TIMEOUT)
    logging.disable(logging.WARNING)
    warnings.filterwarnings("ignore", ".*use of fork", DeprecationWarning)
    threading.excepthook = lambda hook: fail(hook.exc_value)
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        storm = Storm(int(port), unix_path, directory)
        for client in storm.admin, *storm.clients:
            stack.enter_context(client)
        try:
            storm.run(faults.split(","), float(seconds))
        except BaseException as error:
            fail(error)


if __name__ == "__main__":
    main()
