"""Time uncontended calls of the synchronous lock and of redis-py's, in one process."""

from __future__ import annotations

import functools
import timeit
from collections import defaultdict
from collections.abc import Callable

import redis
from redis.lock import Lock as RedisPyLock

from aioredlock_c.sync import Lock


def _calls(lock_class: type[RedisPyLock], client: redis.Redis) -> dict[str, Callable[[], object]]:
    def block(timeout: float | None) -> None:
        with lock_class(client, "sync", timeout=timeout):
            pass

    return {
        "with": functools.partial(block, None),
        "with, timeout=60": functools.partial(block, 60),
        "locked()": lock_class(client, "sync").locked,
    }


def measure(url: str, rounds: int, count: int) -> dict[str, dict[str, list[float]]]:
    """Return the seconds per call in each round of `count` calls, by case and library."""
    seconds: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with redis.Redis.from_url(url) as client:
        calls = {"ours": _calls(Lock, client), "redis-py": _calls(RedisPyLock, client)}
        for number in range(rounds + 1):
            for case in calls["ours"]:
                for library in sorted(calls, reverse=number % 2 == 1):  # neither is always first
                    total = timeit.timeit(calls[library][case], setup="gc.enable()", number=count)
                    if number > 0:  # the first round connects and loads the scripts
                        seconds[case][library].append(total / count)
    return seconds
