"""Waiting for what must happen, instead of sleeping for as long as it might take."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import pytest

from support.exclusion import assert_exclusive

T = TypeVar("T")
STEP = 0.005  # seconds between two looks


def eventually(predicate: Callable[[], object], timeout: float = 8.0, what: str = "") -> None:
    """Returns as soon as `predicate()` is true; AssertionError after `timeout` seconds."""
    end = time.monotonic() + timeout
    while not predicate():
        assert time.monotonic() < end, what or f"not within {timeout} s: {predicate}"
        time.sleep(STEP)


async def aeventually(predicate: Callable[[], object], timeout: float = 8.0, what: str = "") -> None:
    """The same on a running loop, which goes on meanwhile."""
    end = time.monotonic() + timeout
    while not predicate():
        assert time.monotonic() < end, what or f"not within {timeout} s: {predicate}"
        await asyncio.sleep(STEP)


async def takes(least: float, most: float, action: Callable[[], Awaitable[T]]) -> T:
    """Time a failing attempt to acquire a held lock. A busy machine may be late, but not ten times."""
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
    """Lets the loop do `count` iterations."""
    for _ in range(count):
        await asyncio.sleep(0)


def noted_pauses(monkeypatch: pytest.MonkeyPatch, module: str) -> list[float]:
    """The seconds of each pause that this module makes from now on."""
    pauses: list[float] = []

    def noting(seconds: float) -> Any:
        pauses.append(seconds)
        return asyncio.sleep(seconds)

    monkeypatch.setattr(f"{module}.sleep", noting)
    return pauses
