"""A process whose tasks contend for a lock. contest.py starts it as `python -m benchmarks.traffic`.

The first line of stdin has the arguments of `contend` as JSON. The process prints `ready`, and reads its start time on
CLOCK_MONOTONIC, which all processes share. It stops `seconds` later or on SIGTERM, and prints its log as JSON.
"""

from __future__ import annotations

import asyncio
import json
import random
import signal
import sys
import time
from typing import Any

from benchmarks import locks


async def contend(
    kind: str,
    url: str,
    key: str,
    tasks: int,
    hold: float,
    pause: float,
    seconds: float,
    announce: bool = False,
    jitter: float = 0.0,
    keys: int = 1,
    **arguments: Any,
) -> dict[str, Any]:
    """Let each task hold the lock for `hold` seconds and then sleep for `pause` seconds, again and again.

    Args:
        announce: Print `held <time>` at the first acquisition.
        jitter: The fraction by which `hold` and `pause` vary.
        keys: Run the same load on this many keys, to get more samples.
        arguments: Options of `locks.opened`.

    Returns:
        The holds, as in `contest.Log`, and the number of acquires that failed.
    """
    log: list[tuple[float, float, float, str]] = []
    gave_up = 0
    over = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGTERM, over.set)

    def about(duration: float) -> float:
        return duration * random.uniform(1 - jitter, 1 + jitter)

    async def user(make: locks.Make, end: float, key: str) -> None:
        nonlocal gave_up
        await asyncio.sleep(random.uniform(0, pause))
        while time.monotonic() < end and not over.is_set():
            asked = time.monotonic()
            async with make(key) as lock:
                if lock is None:
                    gave_up += 1
                    continue
                entered = time.monotonic()
                if announce and not log:
                    print("held", entered, flush=True)
                await asyncio.sleep(about(hold))
                log.append((entered, time.monotonic(), asked, key))
            await asyncio.sleep(about(pause))

    async with locks.opened(kind, url, warm=min(tasks, 4), **arguments) as make:
        print("ready", flush=True)
        start = float(await loop.run_in_executor(None, sys.stdin.readline))
        await asyncio.sleep(start - time.monotonic())
        names = [f"{key}-{number}" for number in range(keys)]
        crowd = [asyncio.create_task(user(make, start + seconds, name)) for name in names * tasks]
        await asyncio.gather(*crowd)
    return {"log": log, "gave_up": gave_up}


if __name__ == "__main__":
    print(json.dumps(asyncio.run(contend(**json.loads(sys.stdin.readline())))))
