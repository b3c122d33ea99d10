"""Read how often and for how long a client's `Retry` policy repeats a command."""

from __future__ import annotations

import copy
import math
from typing import Protocol

MAX_COUNTED_RETRIES = 1000
BACKOFF_SAMPLES = 5  # runs of a custom backoff, which may be random

# The libraries' jittered backoffs draw from the global generator, which the application may have seeded, so they are
# not run. After n failures each waits at most min(cap, base * factor**n). The values are the factors.
_JITTERED = {
    "FullJitterBackoff.compute": 2,
    "EqualJitterBackoff.compute": 2,
    "ExponentialWithJitterBackoff.compute": 2,
    "DecorrelatedJitterBackoff.compute": 3,
}


class _Backoff(Protocol):
    _base: float  # seconds; these two exist in the jittered backoffs
    _cap: float

    def reset(self) -> None: ...
    def compute(self, failures: int) -> float: ...


def retry_count(retry: object) -> int:
    """Return how often a client library's `Retry` repeats a command, up to MAX_COUNTED_RETRIES."""
    retries: float = getattr(retry, "_retries", 0)
    return MAX_COUNTED_RETRIES if retries < 0 else int(min(retries, MAX_COUNTED_RETRIES))


def retry_budget(retry: object) -> float:
    """Return the longest time, in seconds, that a client library's `Retry` waits over all its attempts."""
    retries: int = getattr(retry, "_retries", 0)
    backoff: _Backoff | None = getattr(retry, "_backoff", None)
    if retries < 0:
        return math.inf
    if backoff is None:
        return 0.0
    retries = retry_count(retry)
    is_builtin = getattr(backoff.compute, "__module__", "") in ("redis.backoff", "valkey.backoff")
    if is_builtin and backoff.compute.__qualname__ in _JITTERED:
        factor = _JITTERED[backoff.compute.__qualname__]
        total, delay = 0.0, float(backoff._base * factor)
        for _ in range(retries):
            total += min(backoff._cap, delay)
            delay *= factor
        return total
    return max(_total_delay(backoff, retries) for _ in range(BACKOFF_SAMPLES))


def _total_delay(backoff: _Backoff, retries: int) -> float:
    """Add up the delays of a copy: a backoff may have state, and the client may be using it."""
    try:
        backoff = copy.deepcopy(backoff)
    except TypeError:  # it holds a mutex, for example
        backoff = copy.copy(backoff)
    backoff.reset()
    return sum(float(backoff.compute(failures)) for failures in range(1, retries + 1))
