"""A process that contends for a key: `python -m benchmarks.traffic`.

The first line of stdin holds its arguments as JSON. Its tasks take the lock, hold it for `hold` seconds,
leave, and pause for `pause` seconds. When it is ready it prints `ready`; the next line of stdin is the
moment to start, on the clock that all processes of the machine share (CLOCK_MONOTONIC). It ends `seconds`
later or on SIGTERM, and prints its log as JSON: each hold as [entered, left, asked, key], the lock being
held between the first two, and how many tries came to nothing. With `announce` it prints `held <moment>` when it
first holds the lock. `jitter` is the fraction by which holds and pauses vary. With several `keys` the same traffic
runs on each, which gives more samples. Other arguments are for the lock (benchmarks.locks).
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
    """Runs the traffic; gives the log."""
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
