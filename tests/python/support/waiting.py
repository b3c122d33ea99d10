"""Wait for a condition, instead of sleeping for as long as it might take."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, TypeVar

import pytest

from support.exclusion import assert_exclusive

T = TypeVar("T")
STEP = 0.005  # seconds between two checks
MAX_STEP = 0.25  # seconds that count between two checks; more than this is a stall of the machine
# Seconds. A key that expires after the default lease of 10 s must not pass for one that was released.
EVENT_TIMEOUT = 8.0
HANG_TIMEOUT = 30.0  # seconds, for a limit that only guards against a hang


def _pauses_until(predicate: Callable[[], object], timeout: float, what: str) -> Iterator[float]:
    """Yield the seconds to sleep before the next check, until `predicate()` is true."""
    waited, checked_at = 0.0, time.monotonic()
    while not predicate():
        assert waited < timeout, what or f"not within {timeout} s: {predicate}"
        yield STEP
        previous, checked_at = checked_at, time.monotonic()
        waited += min(checked_at - previous, MAX_STEP)


def eventually(predicate: Callable[[], object], timeout: float = EVENT_TIMEOUT, what: str = "") -> None:
    """Return as soon as `predicate()` is true. After `timeout` seconds apart from stalls, fail with `what`."""
    for pause in _pauses_until(predicate, timeout, what):
        time.sleep(pause)


async def aeventually(
    predicate: Callable[[], object], timeout: float = EVENT_TIMEOUT, what: str = ""
) -> None:
    """Like `eventually`, without blocking the event loop."""
    for pause in _pauses_until(predicate, timeout, what):
        await asyncio.sleep(pause)


async def takes(least: float, most: float, action: Callable[[], Awaitable[T]]) -> T:
    """Check that `action()` fails to acquire a held lock after `least` to `most` seconds.

    A busy machine can make it late, so it gets ten attempts.
    """
    for _ in range(10):
        begin = time.monotonic()
        result = await action()
        took = time.monotonic() - begin
        assert_exclusive(not result)
        assert took >= least
        if took <= most:
            return result
    raise AssertionError(f"{took} s instead of {least} to {most}")


async def iterations(count: int) -> None:
    """Let the event loop run `count` iterations."""
    for _ in range(count):
        await asyncio.sleep(0)


async def other_tasks_ended() -> None:
    """Wait until the current task is the only one of its loop."""
    await aeventually(lambda: len(asyncio.all_tasks()) == 1, HANG_TIMEOUT, "a task is left")


def noted_pauses(monkeypatch: pytest.MonkeyPatch, module: str) -> list[float]:
    """Return a list that records the seconds of each `sleep()` that this module calls from now on."""
    pauses: list[float] = []

    def noting(seconds: float) -> Any:
        pauses.append(seconds)
        return asyncio.sleep(seconds)

    monkeypatch.setattr(f"{module}.sleep", noting)
    return pauses
