"""The permits that one semaphore object has handed out, and which of them an exit or a `release()` gives back."""

from __future__ import annotations

import weakref
from dataclasses import dataclass
from typing import Generic, TypeVar

from .._compat.frames import Scope
from .._primitives.hold import KeyHold
from .._primitives.protocols import Owner

PermitT = TypeVar("PermitT")

MAX_LOST_PERMITS = 1000  # kept for their release(); a program may also leave every permit to its timeout


@dataclass(eq=False)
class Entry(Generic[PermitT]):
    """One permit that was handed out.

    Attributes:
        scope: The caller of `__enter__`, or None for `acquire()`.
        permit: The lock object that the caller received.
        keep_alive: The same object, if the semaphore needs it later.
    """

    hold: KeyHold
    owner: Owner
    scope: Scope | None
    permit: weakref.ref[PermitT] | None = None
    keep_alive: PermitT | None = None

    def live_permit(self) -> PermitT | None:
        """Return the lock object, unless the caller has discarded it."""
        return None if self.permit is None else self.permit()


class PermitTable(Generic[PermitT]):
    """Keeps the holds alive. A synchronous semaphore changes it only on the I/O thread, where no signal interrupts."""

    def __init__(self) -> None:
        self._entries: dict[Entry[PermitT], None] = {}  # an ordered set, oldest first
        self._unmatched_exits: list[set[Entry[PermitT]]] = []  # for each, the entries that it may belong to

    def add(self, entry: Entry[PermitT]) -> None:
        """Keep an entry, and forget those that were released through their lock object."""
        if entry.scope is None:
            acquired = [each for each in self._entries.copy() if each.scope is None]
            lost = [each for each in acquired if each.hold.open and each.hold.reason]
            for each in [each for each in acquired if not each.hold.open] + lost[:-MAX_LOST_PERMITS]:
                self.discard(each)
        self._entries[entry] = None

    def discard(self, entry: Entry[PermitT]) -> None:
        """Forget an entry."""
        self._entries.pop(entry, None)

    def held_names(self) -> set[str]:
        """Return the names of the permits that are held now. Any thread."""
        return {entry.hold.name for entry in list(self._entries.copy()) if entry.hold.remaining() > 0}

    def take_for_release(self, owner: Owner) -> list[Entry[PermitT]]:
        """Remove and return the entries that `release()` gives back, or [] if nothing is held.

        As with the standard semaphores, any task or thread may release what `acquire()` took.
        """
        entries = [entry for entry in self._entries.copy() if entry.hold.open]
        acquired = [entry for entry in entries if entry.scope is None]
        candidates = (
            _newest_of(owner, acquired)
            # The caller may be the one that lost it. Releasing another permit would then exceed the limit.
            or [entry for entry in acquired if entry.hold.remaining() == 0]
            # No caller can tell these apart.
            or [entry for entry in acquired if entry.live_permit() is None]
            or _newest_of(owner, entries)
            or acquired
        )
        return self._take(candidates[0]) if candidates else []

    def take_for_exit(self, owner: Owner, scope: Scope) -> list[Entry[PermitT]] | None:
        """Remove and return the entries that an exit gives back, or None if nothing is held.

        If the exit could belong to several entries, the result is empty. A later exit returns the entry as soon as it
        is certain that its block has ended.
        """
        entries = list(self._entries.copy())
        candidates = [entry for entry in entries if entry.scope and entry.scope.matches(scope)]
        if candidates and scope.frame_id is not None:
            return self._take(candidates[-1])  # the `with` statements of one frame are nested
        own = _newest_of(owner, candidates)
        if not candidates:
            candidates = [entry for entry in entries if entry.scope and entry.scope.frame_id is None]
            acquired = [entry for entry in entries if entry.scope is None and entry.hold.open]
            own = _newest_of(owner, candidates) or _newest_of(owner, acquired)
            if not own and not candidates:  # a `with` statement, whose exit a wrapper function has hidden
                own = _newest_of(owner, [entry for entry in entries if entry.scope])
        if own:
            return self._take(own[0])
        if not candidates:
            return self.take_for_release(None) or None
        self._unmatched_exits.append(set(candidates))
        return self._take_matched()

    def _take(self, entry: Entry[PermitT]) -> list[Entry[PermitT]]:
        self.discard(entry)
        return [entry, *self._take_matched()]

    def _take_matched(self) -> list[Entry[PermitT]]:
        """If N exits can only belong to the same N entries, all of those blocks have ended."""
        exits = self._unmatched_exits
        for candidates in exits:
            candidates.intersection_update(self._entries)
        for candidates in exits:
            if len(candidates) <= len(exits) and sum(other <= candidates for other in exits) >= len(
                candidates
            ):
                self._unmatched_exits = [other for other in exits if not other <= candidates]
                for entry in candidates:
                    self.discard(entry)
                return [*candidates, *self._take_matched()]
        return []


def _newest_of(owner: Owner, entries: list[Entry[PermitT]]) -> list[Entry[PermitT]]:
    return [entry for entry in entries if owner is not None and entry.owner == owner][-1:]
