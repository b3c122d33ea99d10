"""Make locks lose their leases, and check the state of a task that a loss has cancelled."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from aioredlock_c import Redisson, _core
from aioredlock_c._compat import clock
from support.exclusion import assert_exclusive
from support.servers import Server
from support.waiting import iterations

LONG_LEASE = 60  # seconds; a busy machine does not use it up, so it ends only by `skip_time` or `outlive`
TIMER_DELAY = 0.003  # seconds of real time until an overdue timer is due on either kind of loop


def skip_time(seconds: float) -> None:
    """Advance the clock of leases and the running loop's lock timers, as if that loop had been blocked.

    The server's clock does not move. A command that is unanswered at this moment may time out.
    """
    _core._skip(seconds)
    for session in _core._sessions():
        if session.loop is asyncio.get_running_loop() and session._timer is not None:
            session._arm(session._timer_deadline - seconds - clock.monotonic())
    time.sleep(TIMER_DELAY)


def outlive(server: Server, *locks: Redisson) -> None:
    """Let the leases and their keys expire at once. The locks need `stall_limit=0`, or the watchdog renews them."""
    skip_time(max(lock.remaining() for lock in locks))
    server.admin().delete(*(lock.name for lock in locks))


async def until_lost(lock: Redisson, end: float) -> None:
    """Wait until the lock knows of its loss. Fail if it is still valid after the `time.monotonic()` value `end`."""
    while True:
        checked_at = (
            time.monotonic()
        )  # read first, because a busy machine may pause the process after the check
        if not lock.is_locked():
            return
        assert_exclusive(checked_at <= end, "a lock is held after the end of its lease")
        await asyncio.sleep(0.002)


def told(caplog: pytest.LogCaptureFixture) -> list[str]:
    """Return what the locks have logged, apart from the stalls of a busy machine."""
    texts = [record.getMessage() for record in caplog.records if record.name == "aioredlock_c"]
    return [text for text in texts if not text.startswith("event loop blocked for ")]


def requests() -> int:
    """Return the number of pending requests to cancel the current task. Needs Python 3.11."""
    task: Any = asyncio.current_task()
    return int(task.cancelling())


async def assert_no_cancellation_pending(after_group: bool = False) -> None:
    """Check that no cancellation is pending for the current task.

    Args:
        after_group: A TaskGroup has failed. Before Python 3.13, it may leave a cancellation request of its own.
    """
    assert after_group or requests() == 0
    await iterations(4)
    await asyncio.sleep(0.01)
