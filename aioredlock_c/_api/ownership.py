"""Which of an object's acquisitions a call or an exit belongs to. docs/acquiring.rst states the rules.

Every lock class uses these functions. They matter only while an object has several acquisitions, which for a `Lock`
means after a loss. All take the acquisitions oldest first, and `callers` as `owners.task_lineage()` returns them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, TypeVar

from .._compat.frames import Carrier, Scope, current_stack, ends_from_elsewhere, generators_of, is_suspended
from .._holds.base import CallerRef, has_ended
from .._holds.key import KeyHold

# How many acquisitions a Lock keeps that are probably never finished, such as those left to expire.
MAX_LEFT_BEHIND = 32


class Acquisition(Protocol):
    """A hold, or its entry in a table. The attributes are those of `KeyHold`."""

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
    """Return 0 for a stranger's acquisition, and the highest number for the caller's own."""
    return len(callers) - callers.index(acquisition.caller) if acquisition.caller in callers else 0


def own_hold(holds: Sequence[KeyHold], callers: Sequence[CallerRef]) -> KeyHold | None:
    """Return the hold of the running generator, else of the caller, else of a task that it acts for.

    A lost one counts even after its release, until the next acquisition: clean-up code often tries again.
    """
    unfinished = [hold for hold in reversed(holds) if hold.open or hold.in_block or hold.reason]
    if any(generators_of(hold.scope) for hold in unfinished):
        stack = current_stack()
        for hold in unfinished:
            if any(generator in stack for generator in generators_of(hold.scope)):
                return hold
    own = [hold for hold in unfinished if hold.caller in callers]
    return max(own, key=lambda hold: _closeness(hold, callers), default=None)


def is_manual(acquisition: Acquisition) -> bool:
    """Tell whether it is certain that no `with` statement or ExitStack is going to end an acquisition."""
    if not acquisition.in_block:
        return acquisition.open
    return (
        acquisition.scope.manual if isinstance(acquisition.scope, Carrier) else has_ended(acquisition.caller)
    )


def ended_by_exit(
    acquisitions: Sequence[AcquisitionT], scope: Scope, callers: Sequence[CallerRef]
) -> AcquisitionT | None:
    """Return the acquisition that an exit ends. Only one that is called by hand can fail to match its scope."""

    def may_end(each: Acquisition) -> bool:
        if each.caller in callers:
            return each.in_block or each.open
        return each.in_block and (is_manual(each) or ends_from_elsewhere(each.scope, scope))

    def rank(each: Acquisition) -> tuple[int, ...]:
        matches, closeness = each.in_block and each.scope == scope, _closeness(each, callers)
        # A stranger may be ending the block that has lost its lock, and must then spare the successor's.
        is_lost = not closeness and each.remaining() == 0
        return (
            matches and closeness,
            matches,
            is_manual(each),
            closeness,
            not generators_of(each.scope),
            is_lost,
        )

    return max(filter(may_end, reversed(acquisitions)), key=rank, default=None)


def supersede(earlier: Sequence[KeyHold], new: KeyHold) -> list[KeyHold]:
    """Return the earlier holds of a Lock that no call or exit can need, now that the running caller has `new`.

    If the caller has acquired again inside its block, `new` becomes that block's hold.
    """
    needless, left_behind = [], []
    for old in reversed(earlier):
        is_own, in_generator = old.caller is new.caller, old.in_block and bool(generators_of(old.scope))
        if not (old.open or old.in_block):
            needless.append(old)
        elif _is_replaced(old, new):
            if old.in_block and not old.exiting:
                new.in_block, new.scope = True, old.scope
            needless.append(old)
        elif is_own or has_ended(old.caller):
            if old.remaining() > 0:  # on another key, since the lock's name was assigned
                needless += [] if old.in_block else [old]
            elif not (in_generator and old.open):  # a generator always ends its block
                left_behind.append(old)
    return needless + left_behind[MAX_LEFT_BEHIND:]


def _is_replaced(old: KeyHold, new: KeyHold) -> bool:
    if old.in_block and new.in_block:
        return False
    if old.in_block and not old.open and not old.reason and generators_of(old.scope):
        # A fixture or a dependency has yielded the lock to code that releases it for a while.
        return old.caller is new.caller or (has_ended(old.caller) and old.thread is None)
    return old.caller is new.caller and not is_suspended(old.scope)
