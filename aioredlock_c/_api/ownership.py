"""Which of an object's acquisitions a call or an exit belongs to. docs/acquiring.rst states the rules.

Every lock class uses these functions. They matter only while an object has several acquisitions, which for a `Lock`
means after a loss. All take the acquisitions oldest first, and `callers` as `owners.task_lineage()` returns them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, TypeVar

from .._compat.frames import Carrier, Scope, current_stack, generators_of, is_suspended
from .._primitives.hold import KeyHold
from .._primitives.protocols import CallerRef, has_ended

MAX_LEFT_BEHIND = (
    100  # acquisitions of one Lock that are probably never finished, such as those left to expire
)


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
    """Return the unfinished hold of the running generator, else of the caller, else of a task that it acts for."""
    unfinished = [hold for hold in reversed(holds) if hold.open or hold.in_block]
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
        return each.in_block and (
            each.scope == scope or not isinstance(each.scope, Carrier) or each.scope.manual
        )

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
        is_own = old.caller is new.caller
        if not (old.open or old.in_block):
            needless.append(old)
        elif is_own and not (old.in_block and new.in_block) and not is_suspended(old.scope):
            if old.in_block and not old.exiting:
                new.in_block, new.scope = True, old.scope
            needless.append(old)
        elif is_own or has_ended(old.caller):
            if old.remaining() > 0:  # on another key, since the lock's name was assigned
                needless += [] if old.in_block else [old]
            elif not (old.in_block and generators_of(old.scope)):  # a generator always ends its block
                left_behind.append(old)
    return needless + left_behind[MAX_LEFT_BEHIND:]
