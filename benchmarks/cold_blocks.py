"""Worker: time `with` blocks whose client is idle or new, with our lock and with redis-py's, in interleaved rounds."""

from __future__ import annotations

import asyncio
import functools
import gc
import multiprocessing
import os
import resource
import time
import traceback
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import TypedDict

import redis
import redis.asyncio
import redis.asyncio.lock
import redis.lock

import aioredlock_c
import aioredlock_c.sync
from benchmarks.locks import EX

KEY = "cold"
LIBRARIES = ("ours", "redis-py")
USES = 20  # per round
CLOSE_DELAY = 0.05  # seconds for the connections of collected clients to close
WARM_UP_BLOCKS = 3  # before a client rests
STAGGER = 0.05  # seconds between the blocks of two idle clients
CONTROL_SLEEP = 0.5  # seconds of the sleep that measures the CPU time of sleeping itself


class Cost(TypedDict):
    """The elapsed seconds of one use, and the CPU seconds of all threads, including the work that follows the use."""

    wall: float
    cpu: float


Costs = dict[str, list[Cost]]  # of each round, by library


def _block(library: str, client: redis.Redis) -> None:
    lock = aioredlock_c.sync.Lock if library == "ours" else redis.lock.Lock
    with lock(client, KEY, timeout=EX):
        pass


async def _block_async(library: str, client: redis.asyncio.Redis) -> None:
    lock = aioredlock_c.Lock if library == "ours" else redis.asyncio.lock.Lock
    async with lock(client, KEY, timeout=EX):
        pass


def _in_turn(round_number: int) -> list[str]:
    """Return the libraries in an order that alternates, so that neither is always first."""
    return sorted(LIBRARIES, reverse=round_number % 2 == 1)


# ---- a client, a loop or a process per use ----


class _Meter:
    """Measure a round of USES uses. The CPU time includes child processes that have exited."""

    def __init__(self) -> None:
        self._cpu, self._began = self._cpu_time(), time.perf_counter()
        self._seconds = 0.0

    @staticmethod
    def _cpu_time() -> float:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return time.process_time() + children.ru_utime + children.ru_stime

    def end_uses(self) -> None:
        """Stop the elapsed time, and collect the clients so that closing their connections counts as CPU time."""
        self._seconds = time.perf_counter() - self._began
        gc.collect()

    def cost(self) -> Cost:
        return Cost(wall=self._seconds / USES, cpu=(self._cpu_time() - self._cpu) / USES)


def _new_client(library: str, url: str) -> None:
    with redis.Redis.from_url(url) as client:
        _block(library, client)


async def _new_client_async(library: str, url: str) -> None:
    async with redis.asyncio.Redis.from_url(url) as client:
        await _block_async(library, client)


def _new_loop(library: str, url: str) -> None:
    asyncio.run(_new_client_async(library, url))


def _fork(library: str, url: str) -> None:
    """Run a block as an RQ job does: the parent has imported everything but used no lock, and the child calls _exit."""
    if (child := os.fork()) == 0:
        try:
            _block(library, redis.Redis.from_url(url))
            os._exit(0)
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(1)
    if status := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
        raise RuntimeError(f"the forked child that uses the lock ({library}) exited with status {status}")


def _round(use: Callable[[str, str], None], library: str, url: str) -> Cost:
    meter = _Meter()
    for _ in range(USES):
        use(library, url)
    meter.end_uses()
    time.sleep(CLOSE_DELAY)
    return meter.cost()


async def _round_in_one_loop(library: str, url: str) -> Cost:
    meter = _Meter()
    for _ in range(USES):
        await _new_client_async(library, url)
    meter.end_uses()
    await asyncio.sleep(CLOSE_DELAY)
    return meter.cost()


ROUNDS: dict[str, Callable[[str, str], Cost]] = {
    "client": functools.partial(_round, _new_client),
    "asyncio client": lambda library, url: asyncio.run(_round_in_one_loop(library, url)),
    "loop": functools.partial(_round, _new_loop),
    "fork": functools.partial(_round, _fork),
}


def per_use(url: str, new: str, rounds: int) -> Costs:
    """Return the cost of a use that creates a client, a loop or a process. `new` is a key of ROUNDS."""
    gc.freeze()  # otherwise each round's collection would mostly traverse the imported modules
    costs: Costs = {library: [] for library in LIBRARIES}
    for number in range(rounds + 1):
        for library in _in_turn(number):
            cost = ROUNDS[new](library, url)
            if number > 0:  # the first round loads the scripts and starts the threads
                costs[library].append(cost)
    return costs


# ---- an idle client ----


def _receive_rest(parent: Connection) -> float:
    """Wait until all clients have connected, and return the seconds for which this client rests."""
    parent.send("connected")
    rest: float = parent.recv()
    return rest


def _idle_client(library: str, url: str, tail: float, parent: Connection) -> None:
    client = redis.Redis.from_url(url)
    for _ in range(WARM_UP_BLOCKS):
        _block(library, client)
    time.sleep(_receive_rest(parent) - CONTROL_SLEEP)

    before_control = time.process_time()
    time.sleep(CONTROL_SLEEP)
    before_block, began = time.process_time(), time.perf_counter()
    _block(library, client)
    seconds = time.perf_counter() - began
    time.sleep(tail)
    cpu = time.process_time() - before_block
    parent.send(Cost(wall=seconds, cpu=cpu - (before_block - before_control)))


async def _idle_client_async(library: str, url: str, tail: float, parent: Connection) -> None:
    async with redis.asyncio.Redis.from_url(url) as client:
        for _ in range(WARM_UP_BLOCKS):
            await _block_async(library, client)
        await asyncio.sleep(_receive_rest(parent) - CONTROL_SLEEP)

        before_control = time.process_time()
        await asyncio.sleep(CONTROL_SLEEP)
        before_block, began = time.process_time(), time.perf_counter()
        await _block_async(library, client)
        seconds = time.perf_counter() - began
        await asyncio.sleep(tail)
        cpu = time.process_time() - before_block
        parent.send(Cost(wall=seconds, cpu=cpu - (before_block - before_control)))


IDLE_CLIENTS: dict[str, Callable[[str, str, float, Connection], None]] = {
    "threads": _idle_client,
    "asyncio": lambda *arguments: asyncio.run(_idle_client_async(*arguments)),
}


def _start_idle_client(form: str, library: str, url: str, tail: float) -> Connection:
    """Fork a process for a client, and return a pipe to that process once the client has connected.

    Raises:
        EOFError: The process has failed, and has printed its traceback.
    """
    to_child, to_parent = multiprocessing.Pipe()

    def run() -> None:
        to_child.close()  # otherwise the child would not notice that its parent has been killed
        IDLE_CLIENTS[form](library, url, tail, to_parent)

    with to_parent:
        multiprocessing.get_context("fork").Process(target=run, daemon=True).start()
    to_child.recv()
    return to_child


def after_idle(urls: dict[str, str], rounds: int, rest: float, tail: float) -> dict[str, Costs]:
    """Return the cost of the first block of an idle client, for threads and for asyncio on each server.

    Each sample has a process of its own, so that no other block shares its timers and background threads. All processes
    rest concurrently, and run their blocks one after another.

    Args:
        urls: The servers, by the name that they have in the result.
        rounds: The number of samples for each case and library.
        rest: Seconds, at least, for which a client is idle before the block.
        tail: Seconds after the block whose CPU time counts too. The CPU time of a sleep without a block is subtracted.
    """
    cases = {f"{form}, {name}": (form, url) for name, url in urls.items() for form in IDLE_CLIENTS}
    clients = [
        (case, library, _start_idle_client(form, library, url, tail))
        for number in range(rounds)
        for case, (form, url) in cases.items()
        for library in _in_turn(number)
    ]
    for position, (_, _, pipe) in enumerate(clients):
        pipe.send(rest + position * STAGGER)
    costs: dict[str, Costs] = {case: {library: [] for library in LIBRARIES} for case in cases}
    for case, library, pipe in clients:
        with pipe:
            costs[case][library].append(pipe.recv())
    return costs
