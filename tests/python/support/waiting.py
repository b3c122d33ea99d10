"""Wait for a condition, instead of sleeping for as long as it might take."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import pytest

from support.exclusion import assert_exclusive

T = TypeVar("T")
STEP = 0.005  # seconds between two checks


def eventually(predicate: Callable[[], object], timeout: float = 8.0, what: str = "") -> None:
    """Return as soon as `predicate()` is true. After `timeout` seconds, fail with the message `what`."""
    end = time.monotonic() + timeout
    while not predicate():
        assert time.monotonic() < end, what or f"not within {timeout} s: {predicate}"
        time.sleep(STEP)


async def aeventually(predicate: Callable[[], object], timeout: float = 8.0, what: str = "") -> None:
    """Like `eventually`, without blocking the event loop."""
    end = time.monotonic() + timeout
    while not predicate():
        assert time.monotonic() < end, what or f"not within {timeout} s: {predicate}"
        await asyncio.sleep(STEP)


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


def noted_pauses(monkeypatch: pytest.MonkeyPatch, module: str) -> list[float]:
    """Return a list that records the seconds of each `sleep()` that this module calls from now on."""
    pauses: list[float] = []

    def noting(seconds: float) -> Any:
        pauses.append(seconds)
        return asyncio.sleep(seconds)

    monkeypatch.setattr(f"{module}.sleep", noting)
    return pauses
