"""Report a violation of mutual exclusion so that neither an exception handler nor a rerun can hide it."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Iterator

LOG_VARIABLE = "AIOREDLOCK_TEST_VIOLATIONS"


def assert_exclusive(condition: object, message: str = "a lock was granted while it was held") -> None:
    """Fail the running test for good unless `condition` is true. Works in threads and child processes too."""
    if not condition:
        with open(os.environ[LOG_VARIABLE], "a") as log:
            print(message, file=log)
        raise AssertionError(f"Mutual exclusion was violated: {message}")


@contextlib.contextmanager
def as_violation() -> Iterator[None]:
    """Make a failed assertion in the block final, for example that of a wait for a loss that never comes."""
    try:
        yield
    except AssertionError as error:
        assert_exclusive(False, str(error))


def assert_waits(waiter: asyncio.Future, holder) -> None:
    """Check that `waiter` is still waiting. To succeed while the lease of `holder` is valid is a violation."""
    succeeded = waiter.done() and not waiter.cancelled() and not waiter.exception() and waiter.result()
    assert_exclusive(not (succeeded and holder.is_locked()))
    assert not waiter.done(), waiter


def assert_owns(lock, value: object) -> None:
    """Check that `lock` is held, and that `value`, which was just read from its key, is its token.

    To consider the lease valid without the key is a violation. A lease that has expired is an ordinary failure.
    """
    assert_all_own([lock], [value])


def assert_all_own(locks, values) -> None:
    """Like `assert_owns`, for several locks. The expired lease of one does not hide the violation of another."""
    lost = [lock for lock in locks if not lock.is_locked()]
    for lock, value in zip(locks, values, strict=True):
        assert_exclusive(value == lock.uuid() or lock in lost, f"a held lock's key has the value {value!r}")
    assert not lost, f"a lock was lost: {lost[0]!r}"


def assert_kept(lock, server) -> None:
    """Check that the key of `lock` exists on `server`. Unlike `assert_owns`, this takes a lock of either form."""
    exists = server.admin().exists(lock.name)
    assert_exclusive(exists or not lock.is_locked(), "a lock is held without its key")
    assert exists, f"the lock was lost: {lock!r}"
