"""The part of a worker that uses every primitive in both forms. worker.py itself uses Redisson, in more detail."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import redis
import redis.asyncio
from contract.subjects import BY_ID, Subject
from redis.exceptions import RedisClusterException, RedisError

import aioredlock_c
from chaos.claims import LEASE, PREFIX
from chaos.clients import new_client
from chaos.clock import now
from chaos.records import Log

WAIT_TIMEOUT = 1.0  # seconds
# Seconds, until a task or thread has entered once. Each version must hold each primitive, and at full contention few
# attempts get all keys of a MultiLock within WAIT_TIMEOUT.
FIRST_WAIT_TIMEOUT = 5.0
MAX_PAUSE = 1.0  # seconds between attempts; more load would delay the holders that checkers.py times
CHECK_INTERVAL = 0.2  # seconds between two records of a holder
# A run with earlier releases uses only a share of these: see `Setup.key_share`.
EXCLUSIVE_KEYS = 16  # shared by Lock, RLock, MultiLock and `locked`
READ_WRITE_LOCKS = 3
SMALL_SEMAPHORES = 2
ERRORS = RedisError, RedisClusterException


def create(subject: Subject, client: object, name: str, wait: float) -> object:
    if not hasattr(aioredlock_c, "RLock"):  # version 0.2, which has no argument `lease`
        arguments = [name, subject.limit] if subject.export == "Semaphore" else subject.names(name)
        return subject.factory(client, *arguments, timeout=LEASE, renew=True, blocking_timeout=wait)
    return subject.create(client, name, LEASE, blocking_timeout=wait)


class Attempt:
    """One `with` statement with random keys and duration. It writes the records that claims.py reads."""

    def __init__(
        self,
        subject: Subject,
        client: object,
        rng: random.Random,
        log: Log,
        hold: str,
        key_share: float,
        timeout: float,
    ) -> None:
        self._log, self._hold = log, hold
        self.has_entered = False
        self._seconds = rng.uniform(0.0, 0.1) if rng.random() < 0.95 else rng.uniform(0.3, 1.2 * LEASE)
        if subject.kind == "large_semaphore":
            name = "large"
            self._seconds += 0.8  # so that it is full most of the time
        elif subject.limit > 1:
            name = f"small{rng.randrange(round(SMALL_SEMAPHORES * key_share))}"
        elif subject.side:
            name = f"rw{rng.randrange(round(READ_WRITE_LOCKS * key_share))}"
        else:
            name, numbers = "key", rng.sample(range(round(EXCLUSIVE_KEYS * key_share)), len(subject.suffixes))
            subject = replace(subject, suffixes=tuple(map(str, numbers)))
        self._subject, self._keys = subject, subject.names(PREFIX + name)
        wait = 0 if rng.random() < 0.1 else timeout
        self._lock = create(subject, client, PREFIX + name, wait)

    def _work(self, handle) -> Iterator[float]:
        """Yield the seconds to sleep inside the block."""
        entered_at, self.has_entered = now(), True
        self._log.add("entered", self._hold, entered_at, str(self._subject), self._keys)
        while True:
            checked_at = now()  # read first, so that a delay makes the recorded lease shorter, never longer
            if handle is not None and (remaining := handle.remaining()) > 0:
                self._log.add("valid", self._hold, checked_at + remaining)
            if checked_at >= entered_at + self._seconds:
                break
            yield min(CHECK_INTERVAL, entered_at + self._seconds - checked_at)
        self._log.add("left", self._hold, now())

    def run(self) -> None:
        def body(handle) -> None:
            for seconds in self._work(handle):
                time.sleep(seconds)

        with contextlib.suppress(*ERRORS):
            self._subject.call(self._lock, body)
            self._log.add("valid", self._hold, now())

    async def arun(self, cancel_after: float | None) -> None:
        async def body(handle) -> None:
            try:
                for seconds in self._work(handle):
                    await asyncio.sleep(seconds)
            except asyncio.CancelledError:
                self._log.add("left", self._hold, now())
                raise

        with contextlib.suppress(*ERRORS, asyncio.TimeoutError):
            await asyncio.wait_for(self._subject.acall(self._lock, body), cancel_after)
            self._log.add("valid", self._hold, now())


async def use_family(
    worker: str,
    seed: int,
    names: list[str],
    directory: Path,
    finishing: asyncio.Event,
    route: dict[str, Any],
    key_share: float,
) -> None:
    """Run a task or a thread for each named subject until `finishing` is set."""
    log = Log(directory / f"family-{worker}.log")
    subjects = [BY_ID[name] for name in names]
    subjects += [each for each in subjects if each.kind == "large_semaphore"]

    async def repeat(number: int, subject: Subject) -> None:
        rng = random.Random(f"{seed} {worker} family {number}")
        timeout = FIRST_WAIT_TIMEOUT
        for count in itertools.count():
            await asyncio.sleep(rng.uniform(0.0, MAX_PAUSE))
            if finishing.is_set():
                return
            client = sync_client if subject.threaded else async_client
            attempt = Attempt(subject, client, rng, log, f"{worker}/{number}-{count}", key_share, timeout)
            if subject.threaded:
                await asyncio.wrap_future(threads.submit(attempt.run))
            else:
                await attempt.arun(rng.uniform(0.0, 0.05) if rng.random() < 0.1 else None)
            if attempt.has_entered:
                timeout = WAIT_TIMEOUT

    while True:
        try:  # a synchronous cluster client connects in its constructor
            sync_client = await asyncio.to_thread(new_client, redis, **route)
            break
        except (*ERRORS, OSError):
            await asyncio.sleep(CHECK_INTERVAL)
    with ThreadPoolExecutor(len(subjects)) as threads, sync_client:
        async with contextlib.aclosing(new_client(redis.asyncio, **route)) as async_client:
            await asyncio.gather(*itertools.starmap(repeat, enumerate(subjects)))
