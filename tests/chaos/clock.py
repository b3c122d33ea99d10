"""The clock that all processes of a run share, and a monitor of event loop delays."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now() -> float:
    """Return the seconds on the clock of the leases, which keeps running while the system is suspended."""
    return time.clock_gettime(_CLOCK)


TICK = 0.05  # seconds
MIN_DELAY = 0.02  # seconds; shorter delays are not reported


async def watch_loop(report: Callable[[float, float], object]) -> None:
    """Call `report(begin, end)` for each period in which the running loop was blocked or slow, until cancelled."""
    while True:
        began = now()
        await asyncio.sleep(TICK)
        if (ended := now()) > began + TICK + MIN_DELAY:
            report(began, ended)
