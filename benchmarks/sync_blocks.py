"""Worker: time `with` blocks of a synchronous lock and of redis-py's, in interleaved rounds."""

from __future__ import annotations

import functools
import json
import os
import resource
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from typing import TypedDict
from urllib.parse import urlsplit

import redis
from redis.lock import Lock as RedisPyLock

from aioredlock_c.sync import Lock, RLock, Semaphore, locked
from benchmarks.deployments import SERVICE

TIMEOUT = 10  # seconds
POLL_INTERVAL = 0.001  # seconds; redis-py's default of 0.1 would make contention a measure of its sleeps
MIN_BLOCKS = 4  # per round; with busy threads, a block can take longer than a round

Client = redis.Redis | redis.RedisCluster
Block = Callable[[str], None]  # acquires and releases the lock of this name


class Cost(TypedDict):
    """The seconds and the voluntary context switches of one block. CPU time includes pauses and busy threads."""

    wall: float
    cpu: float
    switches: float


class _Meter:
    def __init__(self) -> None:
        self._cpu, self._switches = time.process_time(), _switches()

    def cost(self, blocks: int, seconds: float) -> Cost:
        cpu, switches = time.process_time() - self._cpu, _switches() - self._switches
        return Cost(wall=seconds / blocks, cpu=cpu / blocks, switches=switches / blocks)


def _switches() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw


# ---- loads ----


def _alone(block: Block, seconds: float, pause: float = 0.0) -> Cost:
    blocks, inside, meter, end = 0, 0.0, _Meter(), time.perf_counter() + seconds
    while (began := time.perf_counter()) < end or blocks < MIN_BLOCKS:
        block("alone")
        inside += time.perf_counter() - began
        blocks += 1
        if pause:
            time.sleep(pause)
    return meter.cost(blocks, inside)


def _together(block: Block, seconds: float, threads: int, keys: int) -> Cost:
    start = threading.Barrier(threads + 1)

    def work(key: str) -> int:
        start.wait()
        blocks = 0
        while time.perf_counter() < began + seconds or blocks == 0:
            block(key)
            blocks += 1
        return blocks

    with ThreadPoolExecutor(threads) as pool:
        counts = pool.map(work, [f"together{number % keys}" for number in range(threads)])
        meter, began = _Meter(), time.perf_counter()
        start.wait()
        return meter.cost(sum(counts), time.perf_counter() - began)


def _with_busy_threads(block: Block, seconds: float, threads: int) -> Cost:
    running = True

    def compute() -> None:
        while running:
            pass

    with ThreadPoolExecutor(threads) as pool:
        try:
            for _ in range(threads):
                pool.submit(compute)
            return _alone(block, seconds)
        finally:
            running = False


def _first(block: Block, seconds: float) -> Cost:
    """Time the only block of a forked child, whose parent has imported everything but used no lock."""
    reader, writer = os.pipe()
    if (child := os.fork()) == 0:
        try:
            meter, began = _Meter(), time.perf_counter()
            block("first")
            os.write(writer, json.dumps(meter.cost(1, time.perf_counter() - began)).encode())
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader) as pipe:
        cost: Cost = json.load(pipe)
    os.waitpid(child, 0)
    return cost


LOADS: dict[str, Callable[[Block, float], Cost]] = {
    "alone": _alone,
    "sparse": functools.partial(_alone, pause=0.002),
    "own8": functools.partial(_together, threads=8, keys=8),
    "own32": functools.partial(_together, threads=32, keys=32),
    "shared8": functools.partial(_together, threads=8, keys=1),
    "busy1": functools.partial(_with_busy_threads, threads=1),
    "busy3": functools.partial(_with_busy_threads, threads=3),
    "first": _first,
}


# ---- locks ----


def _block(create: Callable[[str], AbstractContextManager[object]]) -> Block:
    def block(key: str) -> None:
        with create(key):
            pass

    return block


def _ours(lock: str, client: Client) -> Block:
    @locked(client, "{key}", timeout=TIMEOUT)
    def decorated(key: str) -> None:
        pass

    return {
        "timed": _block(lambda key: Lock(client, key, timeout=TIMEOUT)),
        "polling": _block(lambda key: Lock(client, key, timeout=TIMEOUT, sleep=POLL_INTERVAL)),
        "renewed": _block(lambda key: Lock(client, key)),
        "locked": decorated,
        "RLock": _block(lambda key: RLock(client, key)),
        "Semaphore": _block(lambda key: Semaphore(client, key, 4)),
    }[lock]


def _redis_py(lock: str, client: Client) -> Block:
    if lock == "renewed":
        return _block(lambda key: RedisPyLock(client, key))
    if lock == "polling":
        return _block(lambda key: RedisPyLock(client, key, timeout=TIMEOUT, sleep=POLL_INTERVAL))
    return _block(lambda key: RedisPyLock(client, key, timeout=TIMEOUT))


def _client(deployment: str, url: str) -> Client:
    if deployment == "cluster":
        return redis.RedisCluster.from_url(url)
    if deployment == "sentinel":
        host, _, port = urlsplit(url).netloc.partition(":")
        sentinel = redis.Sentinel([(host, int(port))])
        primary: redis.Redis = sentinel.master_for(SERVICE)
        return primary
    return redis.Redis.from_url(url)


def measure(
    url: str, deployment: str, lock: str, load: str, rounds: int, seconds: float
) -> dict[str, list[Cost]]:
    """Return the cost of a block in each round of `seconds`, by library."""
    client = _client(deployment, url)
    blocks = {"ours": _ours(lock, client), "redis-py": _redis_py(lock, client)}
    costs: dict[str, list[Cost]] = {library: [] for library in blocks}
    for number in range(rounds + 1):
        for library in sorted(blocks, reverse=number % 2 == 1):  # neither is always first
            cost = LOADS[load](blocks[library], seconds)
            if number > 0:  # the first round connects and loads the scripts
                costs[library].append(cost)
    return costs
