"""Decide which of an object's acquisitions a call or an exit refers to. docs/reference/locks.md has the rules.

An object has several acquisitions if it is a semaphore or reentrant. A `Lock` has several after a loss, until the
former holder has finished. Every function takes the acquisitions oldest first. `callers` is the calling task or thread,
followed by the tasks that have started it (`callers.task_lineage`). The examples apply to asyncio and to threads.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

from .._holds.base import CallerRef, has_ended
from .._holds.key import KeyHold
from .._holds.scope import Carrier, Scope, current_stack, ends_from_elsewhere, generators_of, is_suspended

# How many acquisitions a Lock keeps that are probably never finished, such as those left to expire.
MAX_LEFT_BEHIND = 32


class Acquisition(Protocol):
    """A `KeyHold`, or an entry of a `HoldTable`.

    Attributes:
        in_block: It belongs to a `with` block that has not ended, even if the block has released it.
        open: It is not released yet. It may be lost.
    """

    @property
    def caller(self) -> CallerRef | None: ...
    @property
    def scope(self) -> Scope: ...
    @property
    def in_block(self) -> bool: ...
    @property
    def open(self) -> bool: ...
    def remaining(self) -> float: ...


AcquisitionT = TypeVar("AcquisitionT", bound=Acquisition)


def _closeness(acquisition: Acquisition, callers: Sequence[CallerRef]) -> int:
    """Return the highest number for the caller's own acquisition, less for its parent task's, and 0 for any other."""
    return len(callers) - callers.index(acquisition.caller) if acquisition.caller in callers else 0


def own_hold(holds: Sequence[KeyHold], callers: Sequence[CallerRef]) -> KeyHold | None:
    """Return the hold to which a Lock's method, such as `release()`, applies, or None if the caller has none."""
    # Repeated clean-up: after a loss, a second `lock.release()` must not release the next holder's lock either.
    # So a lost hold counts even after its release, until `supersede` drops it.
    unfinished = [hold for hold in reversed(holds) if hold.open or hold.in_block or hold.reason]
    # Running generator: in `with lock: yield; lock.extend(5)`, any task or thread may have resumed the generator.
    if any(generators_of(hold.scope) for hold in unfinished):
        stack = current_stack()
        for hold in unfinished:
            if any(generator in stack for generator in generators_of(hold.scope)):
                return hold
    # Closest caller: `await shield(lock.release())` runs in a new task, which acts for the task that started it.
    own = [hold for hold in unfinished if hold.caller in callers]
    return max(own, key=lambda hold: _closeness(hold, callers), default=None)


def is_manual(acquisition: Acquisition) -> bool:
    """Tell whether it is certain that no `with` statement or ExitStack is going to end an acquisition."""
    if not acquisition.in_block:  # `lock.acquire()`
        return acquisition.open
    if isinstance(acquisition.scope, Carrier):
        return acquisition.scope.manual  # `lock.__enter__()`, as opposed to a generator or an ExitStack
    return has_ended(acquisition.caller)  # a `with` statement would have ended before its task or thread


def ended_by_exit(
    acquisitions: Sequence[AcquisitionT], scope: Scope, callers: Sequence[CallerRef]
) -> AcquisitionT | None:
    """Return the acquisition that a call of `__exit__` from `scope` ends, or None if it may end none.

    Each rule narrows the choice that the earlier rules have left. The first decides for `with` and for an ExitStack.
    """
    choice = list(filter(functools.partial(_may_end, scope, callers), acquisitions))
    if len(choice) <= 1:
        return choice[0] if choice else None
    # Same scope: after `next(a); next(b)` on two generators with a block each, `a.close()` ends the block in `a`.
    if same_scope := [each for each in choice if each.in_block and each.scope == scope]:
        # Own entry: a pool's thread runs `__enter__` and then `__exit__`. An ended thread of the pool has left an entry
        # in the same scope, which the next rule would prefer.
        choice = _prefer(same_scope, lambda each: _closeness(each, callers))
    # Manual entry: in `lock.acquire(); with lock: helper()`, an `__exit__` in the helper spares the `with` block.
    choice = _prefer(choice, is_manual)
    # Closest caller: two threads call `__enter__` in `setUp()` and `__exit__` in `tearDown()`. Each ends its own.
    choice = _prefer(choice, lambda each: _closeness(each, callers))
    # No generator: `lock.acquire(); next(rows); lock.__exit__(...)` leaves to `rows` what `rows` has acquired.
    choice = _prefer(choice, lambda each: not generators_of(each.scope))
    # Lost first: A calls `__enter__` and loses the lock, B calls `__enter__`, and C calls `__exit__`. C may be acting
    # for A, so it must not release the lock of B.
    choice = _prefer(choice, lambda each: each.caller not in callers and each.remaining() == 0)
    return choice[-1]  # Newest first: nested blocks end from the inside out.


def _may_end(scope: Scope, callers: Sequence[CallerRef], acquisition: Acquisition) -> bool:
    """Tell whether an exit from `scope` is allowed to end an acquisition."""
    if acquisition.caller in callers:
        # Own acquisition: an exit needs no entry, as in `lock.acquire(); stack.push(lock)`.
        return acquisition.in_block or acquisition.open
    # Another caller's block: it was entered by hand, or has moved here with its generator or ExitStack. A running
    # `with` statement is spared, because an overridden `__enter__` that hides a failure is still followed by an exit.
    return acquisition.in_block and (is_manual(acquisition) or ends_from_elsewhere(acquisition.scope, scope))


def _prefer(choice: list[AcquisitionT], score: Callable[[AcquisitionT], int]) -> list[AcquisitionT]:
    """Return the acquisitions with the highest score, in the same order. True is higher than False."""
    scores = list(map(score, choice))
    best = max(scores)
    return [each for each, its_score in zip(choice, scores, strict=True) if its_score == best]


def supersede(earlier: Sequence[KeyHold], new: KeyHold) -> list[KeyHold]:
    """Return the earlier holds that a Lock can forget, now that the running caller has acquired `new`.

    If `new` replaces the hold of a block, this also makes `new` that block's hold, so that the exit releases it.
    """
    needless, left_behind = [], []
    for old in reversed(earlier):
        if not old.open and not old.in_block:
            needless.append(old)  # Finished: it is released, and no exit will look for it.
        elif _is_replaced(old, new):
            if old.in_block and not old.exiting:
                new.in_block, new.scope = True, old.scope
            needless.append(old)
        elif old.caller is not new.caller and not has_ended(old.caller):
            continue  # Former holder: it is still running, and its `release()` must not find `new`.
        elif old.remaining() > 0:
            # Renamed: after `lock.name = "b"`, the old key can still be held. Only a block will release it.
            if not old.in_block:
                needless.append(old)
        elif old.open and old.in_block and generators_of(old.scope):
            continue  # Generator: it has lost the lock, but will end its block when it is closed or collected.
        else:
            # Left behind: a task has called `acquire()` and ended, and the key has expired.
            left_behind.append(old)
    return needless + left_behind[MAX_LEFT_BEHIND:]


def _is_replaced(old: KeyHold, new: KeyHold) -> bool:
    """Tell whether the code that had `old` continues with `new`, so that its release or exit applies to `new`."""
    if old.in_block and new.in_block:
        return False  # Two blocks: in `with lock: lock.release(); with lock: ...`, each needs its own hold.
    same_caller = old.caller is new.caller
    released_in_block = old.in_block and not old.open and not old.reason
    if released_in_block and generators_of(old.scope):
        # Fixture: it runs `with lock: yield lock`, and the test calls `lock.release(); lock.acquire()`. An asyncio
        # fixture may have been entered by a task of its own, which has ended.
        return same_caller or (has_ended(old.caller) and old.thread is None)
    # Acquired again: `with lock: lock.release(); lock.acquire()`, or a second `acquire()` after a loss. A suspended
    # generator keeps its lost hold, because the code that has acquired again is outside of the generator.
    return same_caller and not is_suspended(old.scope)
