"""Medians with their spread, because single measurements on a shared machine vary widely."""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class Spread:
    """The median and the quartiles of a sample."""

    median: float
    low: float
    high: float
    count: int

    @classmethod
    def of(cls, values: Iterable[float]) -> Spread:
        """Summarize a sample of at least one value."""
        sample = sorted(values)
        if len(sample) < 2:
            return cls(sample[0], sample[0], sample[0], 1)
        low, median, high = statistics.quantiles(sample, n=4, method="inclusive")
        return cls(median, low, high, len(sample))


def ratios(ours: Sequence[float], theirs: Sequence[float]) -> Spread:
    """Summarize the ratios within each round, which cancels changes in the machine's speed between rounds."""
    return Spread.of(a / b for a, b in zip(ours, theirs, strict=True))
