"""A client process. It reads its jobs from standard input, and repeats them until that input is closed.

Each job then acquires its lock one last time. The process stays alive afterwards, so that the test can check which
sockets and keys it keeps.

It writes two logs. One has the records that chaos/claims.py reads. The other has these events:

    waited      an acquire has ended; its duration and its wait timeout follow
    fenced      the keys and the fencing token follow; the time is that at which the block began
    failed      a documented error was raised; its class follows
    unexpected  any other error was raised or logged; its traceback follows
    finished    the job has held its lock for the last time
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import pickle
import random
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
import redis.asyncio
from chaos.clock import now
from chaos.records import Log

import aioredlock_c
from network.jobs import GRACE, SENTINEL_PORT, SERVER_PORT, SERVICE, Job, Route

CHECK_INTERVAL = 0.2  # seconds between two records of a holder
MAX_PAUSE = 0.5  # seconds between two attempts of a job
LAST_WAIT_TIMEOUT = 15  # seconds; long enough that a job's last attempt keeps its place in the queue

DOCUMENTED_ERRORS = (
    redis.ConnectionError,
    redis.TimeoutError,
    aioredlock_c.LockNotAcquiredError,
    aioredlock_c.LockLostError,
)


def connect(library, route: Route):
    """Return a client of `library`, which is `redis` or `redis.asyncio`."""
    options = {}
    if route.timeout is not None:
        options = {"socket_timeout": route.timeout, "socket_connect_timeout": route.timeout}
    if route.sentinel:
        sentinels = [(address, SENTINEL_PORT) for address in route.addresses]
        client = library.Sentinel(sentinels, **options).master_for(SERVICE)
        if route.protected:
            aioredlock_c.protect_locks(client, replicas=1, grace=GRACE)
        return client
    if route.retries:
        return library.Redis(host=route.addresses[0], port=SERVER_PORT, **options)
    return library.Redis.from_url(f"redis://{route.addresses[0]}:{SERVER_PORT}", **options)


def create_lock(job: Job, client, wait_timeout: float | None):
    if job.subject.export == "Redisson":  # it has no option `blocking`, and a key prefix by default
        options = {"blocking_timeout": wait_timeout, "prefix": ""}
    elif wait_timeout == 0:
        options = {"blocking": False}
    else:
        options = {"blocking_timeout": wait_timeout}
    if job.renewed:
        return job.subject.create(client, job.name, job.lease, **options)
    return job.subject.factory(client, job.name, timeout=job.lease, **options)


class ErrorRecorder(logging.Handler):
    """Record logged errors, such as an exception in a background task. Warnings are normal in an outage."""

    def __init__(self, events: Log) -> None:
        super().__init__(logging.ERROR)
        self._events = events

    def emit(self, record: logging.LogRecord) -> None:
        self._events.add("unexpected", record.name, now(), self.format(record))


class Worker:
    """What all jobs of the process share."""

    def __init__(self, route: Route, directory: Path) -> None:
        self.claims, self.events = Log(directory / "claims.log"), Log(directory / "events.log")
        self.sync_client, self.async_client = connect(redis, route), connect(redis.asyncio, route)
        self.finishing = threading.Event()
        # A former primary replies with READONLY, and a protected client raises ResponseError in a grace period.
        self.documented_errors = DOCUMENTED_ERRORS + ((redis.ResponseError,) if route.sentinel else ())


class Attempt:
    """One `with` statement, or one call of a decorated function."""

    def __init__(self, worker: Worker, job: Job, label: str, wait_timeout: float | None, hold_time: float):
        self._worker, self._job, self._label = worker, job, label
        self._wait_timeout, self._hold_time = wait_timeout, hold_time
        self._started_at = now()
        self._entered_at: float | None = None
        self.succeeded = False

    def run_in_thread(self) -> None:
        def block(handle) -> None:
            self._record_entry()
            if self._job.fenced:
                with self._recording_errors():
                    self._record_token(handle.fence())
            for seconds in self._hold(handle):
                time.sleep(seconds)

        with self._recording_outcome():
            lock = create_lock(self._job, self._worker.sync_client, self._wait_timeout)
            self._job.subject.call(lock, block)

    async def run_in_task(self) -> None:
        async def block(handle) -> None:
            self._record_entry()
            if self._job.fenced:
                with self._recording_errors():
                    self._record_token(await handle.fence())
            for seconds in self._hold(handle):
                await asyncio.sleep(seconds)

        with self._recording_outcome():
            lock = create_lock(self._job, self._worker.async_client, self._wait_timeout)
            await self._job.subject.acall(lock, block)

    def _hold(self, handle) -> Iterator[float]:
        """Yield the seconds to sleep inside the block. A decorated function has no handle."""
        end = self._entered_at + self._hold_time
        while True:
            checked_at = now()  # read first, so that a delay can only shorten the recorded lease
            if handle is not None:
                remaining = handle.remaining()
                if remaining <= 0:
                    break
                self._worker.claims.add("valid", self._label, checked_at + remaining)
            if checked_at >= end or self._worker.finishing.is_set():
                break
            yield min(CHECK_INTERVAL, end - checked_at)
        self._worker.claims.add("left", self._label, now())

    def _record_entry(self) -> None:
        self._entered_at = now()
        self._worker.claims.add(
            "entered", self._label, self._entered_at, str(self._job.subject), self._job.keys
        )
        self._record_wait()

    def _record_wait(self) -> None:
        self._worker.events.add("waited", self._label, now(), now() - self._started_at, self._wait_timeout)

    def _record_token(self, token: int) -> None:
        self._worker.events.add("fenced", self._label, self._entered_at, self._job.keys, token)

    @contextlib.contextmanager
    def _recording_errors(self) -> Iterator[None]:
        try:
            yield
        except self._worker.documented_errors as error:
            self._worker.events.add("failed", self._label, now(), type(error).__name__)
        except Exception:
            self._worker.events.add("unexpected", self._label, now(), traceback.format_exc())

    @contextlib.contextmanager
    def _recording_outcome(self) -> Iterator[None]:
        with self._recording_errors():
            yield
            # A decorated function cannot read its lease, but a call that raises no error was covered by it throughout.
            if self._job.subject.is_decorator:
                self._worker.claims.add("valid", self._label, now())
            self.succeeded = True
        if self._entered_at is None:
            self._record_wait()


async def repeat(worker: Worker, job: Job, job_label: str, seed: int) -> None:
    """Run a job's attempts until one has begun after the request to finish, and has succeeded."""
    dice = random.Random(f"{seed} {job_label}")
    for count in itertools.count():
        await asyncio.sleep(dice.uniform(0, MAX_PAUSE))
        is_last = worker.finishing.is_set()
        wait_timeout = LAST_WAIT_TIMEOUT if is_last else dice.choice(job.wait_timeouts)
        attempt = Attempt(worker, job, f"{job_label}/{count}", wait_timeout, dice.choice(job.hold_times))
        if job.subject.threaded:
            await asyncio.to_thread(attempt.run_in_thread)
        else:
            await attempt.run_in_task()
        if is_last and attempt.succeeded:
            worker.events.add("finished", job_label, now())
            return


async def main(route: Route, jobs: dict[str, Job], seed: int, directory: Path) -> None:
    worker = Worker(route, directory)
    logging.basicConfig(
        format="%(asctime)s %(levelname)s %(message)s",
        handlers=[logging.FileHandler(directory / "warnings.log"), ErrorRecorder(worker.events)],
    )
    # The default executor has too few threads for one per job, and one that reads standard input.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(len(jobs) + 1))
    repeating = asyncio.gather(*(repeat(worker, job, label, seed) for label, job in jobs.items()))
    await asyncio.to_thread(sys.stdin.buffer.read)
    worker.finishing.set()
    await repeating
    await asyncio.Event().wait()  # until the test kills the process


if __name__ == "__main__":
    asyncio.run(main(*pickle.load(sys.stdin.buffer)))
