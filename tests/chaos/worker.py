"""A worker process. Its tasks acquire locks, write to the register under them, and log the state of their leases.

Its only argument is `Settings` as JSON. The line "block" on stdin makes a critical section block the event loop,
"keep_gil" makes it keep the GIL too, and "dns_failure SECONDS" makes lookups of the server's host name fail.
The process exits when stdin is closed.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import json
import random
import socket
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis.asyncio
from redis.exceptions import RedisClusterException, RedisError

from aioredlock_c import LockNotOwnedError, Redisson, _core, label_locks
from chaos.clients import HOST, new_client
from chaos.clock import now, watch_loop
from chaos.family import use_family
from chaos.planted_bugs import LOCKS
from chaos.records import Log
from chaos.register import RegisterClient

TTLS = {"safe": (1.0, 1.0, 1.5, 2.0, 3.0), "unsafe": (1.0, 1.0, 1.2, 1.5)}
MAX_BLOCKING_TTL = 1.5  # seconds; only holds with at most this TTL block the event loop
WAIT_TIMEOUT = 2.0  # seconds


@dataclass
class Settings:
    """The settings of a worker. `name` is its index and generation, and is unique within a run."""

    name: str
    plan: str
    seed: int
    route: dict[str, Any]  # arguments of new_client()
    tasks: int
    keys: int
    key_share: float  # the share of its keys that family.py uses
    loop: str
    register: str
    log: str
    planted_bug: str
    family: list[str]  # the subjects of family.py
    release: str  # the folder of an earlier release that must have been imported, if any
    can_rescue: bool  # this version has the rescue thread


@dataclass
class Carried:
    """The `carry` of a lock, which tells `on_lost` the name of the hold."""

    hold: str


def lease_end(lock: Redisson) -> float:
    """Return the end of the lease on the shared clock, at most 1 ms too late, or 0 if there is no valid lease."""
    while True:
        before = now()
        left = lock.remaining()
        after = now()
        if after - before < 0.001:  # otherwise the process was suspended in between
            return after + left if left > 0 else 0.0


def keep_gil(seconds: float, calls: int) -> None:
    """Spend `seconds` in C calls that do not release the GIL."""
    for _ in range(calls):
        ctypes.PyDLL(None).usleep(round(seconds / calls * 1e6))


def handle_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log the loop's errors as usual, except for connection errors in futures that were never retrieved.

    A broken stream stores its error in a future, which its protocol retrieves in `__del__`. If both are collected as
    part of a cycle, the future may be finalized first, and then logs a traceback that would fail the run.
    """
    future_unseen = str(context.get("message")).startswith("Future exception was never retrieved")
    if not (future_unseen and isinstance(context.get("exception"), OSError)):
        loop.default_exception_handler(context)


class Worker:
    """The tasks of one process. They share a client, so that leases are handed from task to task."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._log = Log(Path(settings.log))
        self._finishing = asyncio.Event()
        self._to_block: list[str] = []  # requests to block the loop that are still pending
        self._look_up = socket.getaddrinfo
        self._dns_fails_until = 0.0
        socket.getaddrinfo = self._resolve
        self._lock_type = LOCKS[settings.planted_bug]

    async def run(self) -> None:
        """Run the tasks until stdin is closed."""
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(handle_loop_error)
        threading.Thread(target=self._listen, args=(loop,), daemon=True).start()
        settings = self._settings
        client = new_client(redis.asyncio, **settings.route)
        jobs = [self._task(client, i) for i in range(settings.tasks)]
        if settings.family:
            directory = Path(settings.log).parent
            jobs.append(
                use_family(
                    settings.name,
                    settings.seed,
                    settings.family,
                    directory,
                    self._finishing,
                    settings.route,
                    settings.key_share,
                )
            )
        watching = asyncio.ensure_future(watch_loop(self._record_delay))
        try:
            await asyncio.gather(*jobs)
        finally:
            watching.cancel()
            await (client.aclose() if hasattr(client, "aclose") else client.close())

    def _record_delay(self, began: float, ended: float) -> None:
        self._log.add("slow", self._settings.name, began, ended)

    def _listen(self, loop: asyncio.AbstractEventLoop) -> None:
        for line in sys.stdin:
            if line in ("block\n", "keep_gil\n"):
                loop.call_soon_threadsafe(self._to_block.append, line.strip())
            else:
                self._dns_fails_until = now() + float(line.split()[1])
        loop.call_soon_threadsafe(self._finishing.set)

    def _resolve(self, host: Any, *arguments: Any, **named: Any) -> Any:
        if host == HOST and now() < self._dns_fails_until:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self._look_up("127.0.0.1" if host == HOST else host, *arguments, **named)

    async def _task(self, client: Any, number: int) -> None:
        """Use one random lock after another."""
        rng = random.Random(f"{self._settings.seed} {self._settings.name} {number}")
        register = await RegisterClient.connect(self._settings.register)
        count = 0
        while not self._finishing.is_set():
            await asyncio.sleep(rng.uniform(0.0, 0.04))
            count += 1
            try:
                await self._use_lock(client, rng, register, f"{self._settings.name}/{number}-{count}")
            except (RedisError, RedisClusterException, OSError) as error:
                if isinstance(error, LockNotOwnedError):
                    continue  # the release has found a loss, which on_lost has logged
                await asyncio.sleep(rng.uniform(0.02, 0.1))
        register.close()

    async def _use_lock(self, client: Any, rng: random.Random, register: RegisterClient, hold: str) -> None:
        """Acquire a random lock, work under it, and release it."""
        ex = rng.choice(TTLS[self._settings.plan])
        lock = self._lock_type(
            client,
            key=f"k{rng.randrange(self._settings.keys)}",
            ex=ex,
            carry=Carried(hold),
            blocking_timeout=WAIT_TIMEOUT,
            on_lost=self._on_lost,
        )
        try:
            if rng.random() < 0.3:
                async with lock as entered:
                    if entered is not None:
                        await self._work(lock, ex, rng, register, hold)
            elif await self._acquire(lock, rng):
                try:
                    await self._work(lock, ex, rng, register, hold)
                finally:
                    await lock.release()
        finally:
            self._log.add("released", hold, now())

    async def _acquire(self, lock: Redisson, rng: random.Random) -> bool:
        """Return whether the lock was acquired. In the safe plan, some acquires are cancelled while they wait."""
        if self._settings.plan != "safe" or rng.random() > 0.1:
            return await lock.acquire()
        waiting = asyncio.ensure_future(lock.acquire())
        await asyncio.wait((waiting,), timeout=rng.uniform(0.0, 0.05))
        waiting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            return await waiting
        return False

    async def _work(
        self, lock: Redisson, ex: float, rng: random.Random, register: RegisterClient, hold: str
    ) -> None:
        """Write to the register for a random time, and check the lease before each write."""
        log, key = self._log, lock.key
        at, until = now(), lease_end(lock)
        if until == 0.0:
            return
        token = lock.uuid()
        log.add("acquired", hold, at, key, token, ex, until)
        number = await register.ask("enter", key, hold, token, ex, at, until)
        if number:
            log.add("entered", hold, now(), number)
        await self._maybe_extend(lock, ex, rng)
        end = at + (rng.uniform(0.0, 0.06) if rng.random() < 0.85 else rng.uniform(0.3, 2.0 * ex))
        while True:
            checked_at, held = now(), lock.is_locked()
            if not held:  # the lease may have ended while the process was preempted between those two calls
                checked_at = now()
            until = lease_end(lock)
            log.add("checked", hold, checked_at, held, until)
            if not held or checked_at >= end or not number or self._finishing.is_set():
                break
            if self._to_block and ex <= MAX_BLOCKING_TTL:
                self._block(hold, ex, rng)
                continue
            await asyncio.sleep(rng.uniform(0.0, 0.03))  # simulates the latency of the write
            if not await register.ask("write", key, hold, token, number, checked_at, until):
                log.add("refused", hold, now())
                break
            await asyncio.sleep(rng.uniform(0.01, 0.05))
        await register.ask("leave", key, hold)
        log.add("left", hold, now())

    def _block(self, hold: str, ex: float, rng: random.Random) -> None:
        """Block the event loop beyond the TTL, so that only other threads can renew this process's leases."""
        began = now()
        if self._to_block.pop(0) == "block":
            time.sleep(2 * ex)
            self._log.add("blocked", hold, began, now())
        else:
            keep_gil(2 * ex, calls=rng.choice((1, 8)))
            self._log.add("kept_gil", hold, began, now(), self._settings.can_rescue)

    async def _maybe_extend(self, lock: Redisson, ex: float, rng: random.Random) -> None:
        """In the safe plan, extend some of the leases."""
        if self._settings.plan == "safe" and rng.random() < 0.05:
            with contextlib.suppress(RedisError):
                await lock.extend(ex * rng.uniform(0.5, 1.5))

    def _on_lost(self, lock: Redisson, error: Exception) -> None:
        carried = lock.carry
        assert isinstance(carried, Carried) and isinstance(error, LockNotOwnedError)
        self._log.add("lost", carried.hold, now())


def main(text: str) -> None:
    settings = Settings(**json.loads(text))
    assert _core.__file__.startswith(settings.release), _core.__file__
    label_locks(settings.name)  # identifies the queue entries that a killed worker leaves behind

    async def work() -> None:
        await Worker(settings).run()

    if settings.loop == "uvloop":
        import uvloop

        uvloop.run(work())
    else:
        asyncio.run(work())


if __name__ == "__main__":
    main(sys.argv[1])
