"""The holds that one shared object has handed out, and which of them an exit or a `release()` gives back."""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from typing import Generic, TypeVar

from .._compat.frames import Scope
from .._primitives.owners import Caller
from .holding import AnyHold

HoldT = TypeVar("HoldT", bound=AnyHold)
HandleT = TypeVar("HandleT")

MAX_LOST_HOLDS = 1000  # kept for their release(); a program may also leave every permit to its timeout


@dataclass(eq=False)
class Entry(Generic[HoldT, HandleT]):
    """One hold that was handed out.

    Attributes:
        scope: The caller of `__enter__`, or None for `acquire()`.
        handle: The public object that the caller received.
        keep_alive: The same object, if it is needed later.
    """

    hold: HoldT
    caller: Caller
    scope: Scope | None
    handle: weakref.ref[HandleT] | None = None
    keep_alive: HandleT | None = None

    def live_handle(self) -> HandleT | None:
        """Return the public object, unless the caller has discarded it."""
        return None if self.handle is None else self.handle()

    def index_keys(self) -> list[Hashable]:
        """Return the values by which the table finds it."""
        identity = None if self.scope is None else self.scope.identity()
        return [self.caller] if identity is None else [self.caller, identity]


class HoldTable(Generic[HoldT, HandleT]):
    """Keeps the holds of a lock alive. A caller of `release()` gets only its own.

    A synchronous object changes its table only on the I/O thread, where no signal interrupts.
    """

    def __init__(self) -> None:
        self._entries: dict[Entry[HoldT, HandleT], None] = {}  # an ordered set, oldest first
        self._index: dict[
            Hashable, dict[Entry[HoldT, HandleT], None]
        ] = {}  # the same, by caller and by scope
        self._unmatched_exits: list[
            set[Entry[HoldT, HandleT]]
        ] = []  # for each, the entries that it may belong to
        self._sweep_in = 0  # additions

    def add(self, entry: Entry[HoldT, HandleT]) -> None:
        """Keep an entry."""
        self._sweep_in -= 1
        if self._sweep_in <= 0:
            self._sweep()
        self._entries[entry] = None
        for key in entry.index_keys():
            self._index.setdefault(key, {})[entry] = None

    def discard(self, entry: Entry[HoldT, HandleT]) -> None:
        """Forget an entry."""
        if entry in self._entries:
            del self._entries[entry]
            for key in entry.index_keys():
                del self._index[key][entry]
                if not self._index[key]:
                    del self._index[key]

    def _sweep(self) -> None:
        """Forget what was released through its handle. It runs so rarely that its cost per addition is constant."""
        acquired = [each for each in self._entries.copy() if each.scope is None]
        lost = [each for each in acquired if each.hold.open and each.hold.reason]
        for each in [each for each in acquired if not each.hold.open] + lost[:-MAX_LOST_HOLDS]:
            self.discard(each)
        self._sweep_in = len(self._entries) // 4

    def _newest_first(self, key: Hashable) -> Iterable[Entry[HoldT, HandleT]]:
        return reversed(self._index.get(key, {}))

    def take_for_release(self, caller: Caller) -> list[Entry[HoldT, HandleT]]:
        """Return the entries that `release()` gives back, or [] if nothing is held."""
        for entry in self._newest_first(caller):
            if entry.hold.open:
                return (
                    self._take(entry) if entry.scope is None else [entry]
                )  # a block's exit must still find it
        return []

    def take_for_exit(self, caller: Caller, scope: Scope) -> list[Entry[HoldT, HandleT]] | None:
        """Remove and return the entries that an exit gives back, or None if nothing is held.

        If the exit could belong to several entries, the result is empty. A later exit returns the entry as soon as it
        is certain that its block has ended.
        """
        for entry in self._newest_first(scope.identity()):
            if (
                scope.frame_id is not None or entry.caller == caller
            ):  # the `with` statements of one frame are nested
                return self._take_block(entry)
        candidates = list(self._newest_first(scope.identity()))
        if not candidates:
            own = list(self._newest_first(caller))
            if found := [entry for entry in own if _is_manual(entry)] or [
                entry for entry in own if _is_acquired(entry)
            ]:
                return self._take_block(found[0])
            candidates = [entry for entry in self._entries.copy() if _is_manual(entry)]
            if not candidates:  # a `with` statement, whose exit a wrapper function has hidden
                found = [entry for entry in own if entry.scope]
                return self._take_block(found[0]) if found else self.take_for_release(caller) or None
        self._unmatched_exits.append(set(candidates))
        return self._take_matched()

    def _take_block(self, block: Entry[HoldT, HandleT]) -> list[Entry[HoldT, HandleT]]:
        """If the block has released its hold and acquired another, its exit gives that one back."""
        newer = itertools.takewhile(lambda entry: entry is not block, self._newest_first(block.caller))
        if not block.hold.open and (replacement := next(filter(_is_acquired, newer), None)):
            self.discard(block)
            block = replacement
        return self._take(block)

    def _take(self, entry: Entry[HoldT, HandleT]) -> list[Entry[HoldT, HandleT]]:
        self.discard(entry)
        return [entry, *self._take_matched()]

    def _take_matched(self) -> list[Entry[HoldT, HandleT]]:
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


class PermitTable(HoldTable[HoldT, HandleT]):
    """The table of a semaphore. As with the standard ones, any task or thread may release what `acquire()` took."""

    def held_names(self) -> set[str]:
        """Return the names of the permits that are held now. Any thread."""
        return {entry.hold.key for entry in list(self._entries.copy()) if entry.hold.remaining() > 0}

    def take_for_release(self, caller: Caller) -> list[Entry[HoldT, HandleT]]:
        """See `HoldTable`."""
        for entry in self._newest_first(caller):
            if _is_acquired(entry):
                return self._take(entry)
        acquired = [entry for entry in self._entries.copy() if _is_acquired(entry)]
        candidates = (
            # The caller may be the one that lost it. Releasing another permit would then exceed the limit.
            [entry for entry in acquired if entry.hold.remaining() == 0]
            # No caller can tell these apart.
            or [entry for entry in acquired if entry.live_handle() is None]
            or [entry for entry in self._newest_first(caller) if entry.hold.open]
            or acquired
        )
        return self._take(candidates[0]) if candidates else []

    def _take_block(self, block: Entry[HoldT, HandleT]) -> list[Entry[HoldT, HandleT]]:
        """A permit that the block has acquired in addition is not the block's own."""
        return self._take(block)


def _is_acquired(entry: Entry[HoldT, HandleT]) -> bool:
    """Tell whether `acquire()` has returned it, and it is not released yet."""
    return entry.scope is None and entry.hold.open


def _is_manual(entry: Entry[HoldT, HandleT]) -> bool:
    """Tell whether it was entered by something other than a `with` statement."""
    return entry.scope is not None and entry.scope.frame_id is None
