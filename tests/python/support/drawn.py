"""Draw values from Hypothesis into a list, for tests that use many of them at once."""

from __future__ import annotations

from contextlib import suppress
from typing import TypeVar

from hypothesis import Phase, given, settings
from hypothesis.strategies import SearchStrategy

T = TypeVar("T")


class EnoughError(Exception):
    """Stops Hypothesis once enough values have been drawn."""


def drawn(strategy: SearchStrategy[T], count: int) -> list[T]:
    """Return `count` distinct values, which are the same in each run with the same seed."""
    found: dict[str, T] = {}

    @settings(max_examples=4 * count, phases=[Phase.generate], report_multiple_bugs=False)
    @given(strategy)
    def take(value: T) -> None:
        found.setdefault(repr(value), value)
        if len(found) >= count:
            raise EnoughError

    with suppress(EnoughError):
        take()
    assert len(found) >= count, f"only {len(found)} different ones"
    return list(found.values())[:count]
