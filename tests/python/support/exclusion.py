"""Report a violation of mutual exclusion so that neither an exception handler nor a rerun can hide it."""

from __future__ import annotations

import asyncio
import os

LOG_VARIABLE = "AIOREDLOCK_TEST_VIOLATIONS"


def assert_exclusive(condition: object, message: str = "a lock was granted while it was held") -> None:
    """Fail the running test for good unless `condition` is true. Works in threads and child processes too."""
    if not condition:
        with open(os.environ[LOG_VARIABLE], "a") as log:
            print(message, file=log)
        raise AssertionError(f"Mutual exclusion was violated: {message}")


def assert_waits(waiter: asyncio.Future, holder) -> None:
    """Check that `waiter` is still waiting. To succeed while the lease of `holder` is valid is a violation."""
    succeeded = waiter.done() and not waiter.cancelled() and not waiter.exception() and waiter.result()
    assert_exclusive(not (succeeded and holder.is_locked()))
    assert not waiter.done(), waiter


def assert_owns(lock, value: object) -> None:
    """Check that `lock` is held, and that `value`, which was just read from its key, is its token.

    To consider the lease valid without the key is a violation. A lease that has expired is an ordinary failure.
    """
    is_locked = lock.is_locked()
    assert_exclusive(value == lock.uuid() or not is_locked, f"a held lock's key has the value {value!r}")
    assert is_locked, f"the lock was lost: {lock!r}"
