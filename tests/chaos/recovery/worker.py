"""A process with one client, which serves only locks."""

from __future__ import annotations

import asyncio
import itertools
import logging
import math
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
import redis.asyncio
from contract.subjects import Subject

import aioredlock_c
from chaos.clock import now
from chaos.failover.jobs import GRACE
from chaos.failover.worker import EXPECTED
from chaos.records import Log
from chaos.recovery import usage
from chaos.recovery.clients import RESTRICTED_USER, Profile, Settings

LONG_LEASE = 24.0  # seconds; two thirds of it outlast a failover. All other locks have a lease of GRACE.
IDLE_TIMEOUT = 200.0  # seconds until the package closes an unused lock connection
WAIT_TIMEOUT = 2.0  # seconds for one attempt
STEADY_TIMEOUT = 5.0  # seconds for an attempt that is not repeated; a busy machine stalls for less
INTERVAL = 0.25  # seconds between two records of a holder, and before another attempt
MAX_PAUSE = 3.0  # seconds between two locks of a busy client on one hash tag


async def in_thread(function: Callable[[], object]):
    """Call a function on a thread that ends afterwards, so that only the package's threads are left to count."""
    executor = ThreadPoolExecutor(1)
    future = executor.submit(function)
    executor.shutdown(wait=False)
    return await asyncio.wrap_future(future)


class Worker:
    """The controller calls the public methods, concurrently. They have no time limit of their own."""

    def __init__(self, profile: Profile, tags: list[str], seed: str, folder: Path) -> None:
        self._profile, self._tags, self._rng = profile, tags, random.Random(f"{seed} {profile}")
        self._claims = Log(folder / f"{profile}.claims")
        self._names = (f"{profile}/{number}" for number in itertools.count())
        self._errors: dict[str, str] = {}  # by hash tag, if the latest attempt has failed
        self._holders: dict[str, list[asyncio.Task]] = {}
        self._healthy_at = math.inf
        self._is_busy = True
        self._has_client = asyncio.Event()

    async def create_client(self, settings: Settings) -> None:
        library = redis if self._profile.threaded else redis.asyncio
        options = {} if self._profile.channels else {"username": RESTRICTED_USER, "password": "unused"}
        while True:
            try:  # a synchronous cluster client connects in its constructor
                self._client = await in_thread(lambda: settings.new_client(library, **options))
                break
            except EXPECTED as error:
                logging.info("cannot create the client: %r", error)
                await asyncio.sleep(INTERVAL)
        if self._profile.protected:
            aioredlock_c.protect_locks(self._client, replicas=1, grace=GRACE)
        if self._profile.habit == "unused" and library is redis.asyncio and self._rng.random() < 0.5:
            await self._client.initialize()  # loads a slot map, which the fault makes stale
        self._has_client.set()

    async def lock_everywhere(self) -> float:
        """Use all lock types on each hash tag, until they succeed in a row. Return when the last such series began."""

        async def use_all(tag: str) -> float:
            subjects = self._profile.subjects
            self._rng.shuffle(subjects)
            successes, turns = [], itertools.cycle(subjects)
            while len(successes) < len(subjects):
                has_locked = await self._use(next(turns), tag + next(self._names))
                successes = [*successes, now()] if has_locked else []
            return successes[0]

        return max(await asyncio.gather(*map(use_all, self._tags)))

    async def lock_repeatedly(self, count: int) -> list[str]:
        """Use `count` free locks of all types, on all hash tags and without retries. Return the errors."""
        errors = []

        async def repeat(tag: str) -> None:
            for subject in itertools.islice(
                itertools.cycle(self._profile.subjects), count // len(self._tags)
            ):
                if not await self._use(subject, tag + next(self._names), wait=STEADY_TIMEOUT):
                    errors.append(self._errors[tag])

        await asyncio.gather(*map(repeat, self._tags))
        return errors

    async def lock_once(self, tag: str) -> float:
        """Use a free lock as soon as possible. Return when that had succeeded."""
        while not await self._use(self._profile.subjects[0], tag + next(self._names)):
            pass
        return now()

    async def keep_busy(self) -> None:
        """Contend with the other busy clients that have the same protection, until `rest` is called."""

        async def repeat(tag: str) -> None:
            while self._is_busy:
                subject = self._rng.choice(self._profile.subjects)
                name = f"{tag}shared-{subject.export}-{subject.limit}-{self._profile.protected}"
                await self._use(subject, name, stay=lambda _: self._rng.random() < 0.5)
                await asyncio.sleep(self._rng.uniform(0, MAX_PAUSE))

        await asyncio.gather(*map(repeat, self._tags))

    async def rest(self) -> None:
        self._is_busy = False

    async def hold(self, subject: Subject, name: str) -> None:
        """Acquire a lock, or all permits of a semaphore. It stays held until it is lost or `release` is called."""
        lease = GRACE if self._profile.protected else LONG_LEASE
        entered, loop = asyncio.Semaphore(0), asyncio.get_running_loop()

        async def keep() -> float:
            lease_end = 0.0

            def stay(valid_until: float) -> bool:
                nonlocal lease_end
                if not lease_end:
                    loop.call_soon_threadsafe(entered.release)
                lease_end = max(lease_end, valid_until)
                return valid_until < self._healthy_at + lease

            while not lease_end:
                was_kept = await self._use(subject, name, lease, stay=stay)
            return math.inf if was_kept and lease_end >= self._healthy_at + lease else lease_end

        self._holders[name] = [asyncio.create_task(keep()) for _ in range(subject.limit)]
        for _ in range(subject.limit):
            await entered.acquire()

    async def release(self, name: str, healthy_at: float) -> list[float]:
        """Release a lock once it was renewed after `healthy_at`. Return when each lost lease was due to end."""
        self._healthy_at = healthy_at
        return [end for end in await asyncio.gather(*self._holders[name]) if end < math.inf]

    async def wait(self, subject: Subject, name: str) -> None:
        """Wait for a lock without a timeout, which would hide a waiter that is never woken. Retry after errors."""
        while not await self._use(subject, name, wait=None):
            pass

    async def measure(self) -> usage.Usage:
        return await usage.measure(self._client)

    async def outlast_idle_timeout(self) -> None:
        """Let the connections time out that no lock needs any more, but not those that are in use."""
        for _ in range(2):
            usage.skip_time(IDLE_TIMEOUT * 0.6)
            await self.lock_everywhere()

    async def describe(self) -> list[str]:
        return [*self._errors.values(), *usage.describe_sessions()]

    async def _use(self, subject, name, lease=GRACE, wait=WAIT_TIMEOUT, stay=lambda _: False) -> bool:
        """Run one block, for as long as `stay(end of the lease)` is true. Return whether it raised no error."""
        hold, tag = next(self._names), name[: name.index("}") + 1]

        def pauses(handle) -> Iterator[float]:
            self._claims.add("entered", hold, now(), str(subject), subject.names(name))
            while handle is not None:
                checked_at = now()  # read first, so that a delay can only shorten the claim
                if (remaining := handle.remaining()) <= 0:
                    break
                self._claims.add("valid", hold, checked_at + remaining)
                if not stay(checked_at + remaining):
                    break
                yield INTERVAL
            self._claims.add("left", hold, now())

        def block(handle) -> None:
            for seconds in pauses(handle):
                time.sleep(seconds)

        async def async_block(handle) -> None:
            for seconds in pauses(handle):
                await asyncio.sleep(seconds)

        await self._has_client.wait()
        template = name.replace("{", "{{").replace("}", "}}") if subject.is_decorator else name
        lock = subject.create(self._client, template, lease, blocking_timeout=wait)
        try:
            if subject.threaded:
                await in_thread(lambda: subject.call(lock, block))
            else:
                await subject.acall(lock, async_block)
        except EXPECTED as error:
            self._errors[tag] = f"{subject} {name}: {type(error).__name__}: {error}"
            logging.info("%s", self._errors[tag])
            await asyncio.sleep(INTERVAL)
            return False
        if subject.is_decorator:  # it has no handle, but would have reported a loss
            self._claims.add("valid", hold, now())
        self._errors.pop(tag, None)
        return True
