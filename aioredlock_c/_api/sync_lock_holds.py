"""The holds of a synchronous Lock, and which of them the calling thread sees.

As in redis-py, `lock.local` has the token of the latest acquisition. That is not enough for a `with` block that ends on
another thread, or whose object was acquired again after a loss, so the holds of open blocks are kept here too.
"""

from __future__ import annotations

import threading
from types import SimpleNamespace
from typing import TypeAlias

from .._holds.base import CallerRef
from .._holds.callers import calling_thread
from .._holds.key import KeyHold
from .._holds.scope import Scope
from . import ownership

ThreadLocal: TypeAlias = threading.local | SimpleNamespace  # `lock.local`, which the application may replace


def latest_hold(local: ThreadLocal) -> KeyHold | None:
    """Return the hold whose token `local` shows."""
    return getattr(local, "_arl_hold", None)


def show(local: ThreadLocal, hold: KeyHold) -> None:
    """Make a hold the latest. If `local` alone refers to it, it is released when its thread ends."""
    local._arl_hold, local.token = hold, hold.value


def _attributes(local: ThreadLocal) -> dict[str, object] | None:
    """Return the calling thread's part of `local`, through which another thread can reach it."""
    return getattr(local, "__dict__", None)


class ThreadHolds:
    """The holds of open blocks, which outlive the thread that has entered. Any thread; it takes no mutex."""

    def __init__(self) -> None:
        self._blocks: dict[KeyHold, dict[str, object] | None] = {}  # oldest first, with their `_attributes`

    def _all(self, local: ThreadLocal) -> list[KeyHold]:
        holds, latest = list(self._blocks), latest_hold(local)
        return holds if latest is None or latest in holds else [*holds, latest]

    def add(self, local: ThreadLocal, new: KeyHold) -> None:
        """Record a hold that the calling thread has acquired, and forget earlier ones that no exit will need."""
        needless = ownership.supersede(list(self._blocks), new) if self._blocks else []
        if new.in_block:
            self._blocks[new] = _attributes(local)
        for hold in needless:
            self._blocks.pop(hold, None)

    def displaced(self, local: ThreadLocal) -> KeyHold | None:
        """Return the caller's own hold if `local` does not show it: it has a successor, or began on another thread."""
        latest = latest_hold(local)
        other_blocks = len(self._blocks) - (latest in self._blocks)
        if other_blocks == 0:
            return None
        own = ownership.own_hold(self._all(local), (calling_thread().ref,))
        if own is None or own is latest:
            return None
        if own.open:
            return own
        # After its own release, a thread may use a user token or act for another thread, as in redis-py. But if its
        # hold was lost or its block is ending, it must not be given the hold of its successor.
        must_not_see_successor = latest is not None and (own.exiting or own.reason is not None)
        return own if must_not_see_successor else None

    def hide(self, local: ThreadLocal, hold: KeyHold, *, keep_token: bool = False) -> None:
        """Undo `show`, even if the block began on another thread.

        Call this before the release. With thread_local=False, the next holder writes to the same `local` after it.
        """
        if latest_hold(local) is hold:
            if not keep_token:
                local.token = None
            local._arl_hold = None
        elif (elsewhere := self._blocks.get(hold)) and elsewhere.get("_arl_hold") is hold:
            elsewhere.update(token=None, _arl_hold=None)

    def ended_by_exit(self, local: ThreadLocal, scope: Scope, caller: CallerRef) -> KeyHold | None:
        """Return the hold that an exit of the calling thread ends, if it matches any."""
        holds = self._all(local)
        if len(holds) == 1 and (hold := holds[0]).in_block and hold.caller is caller and not hold.exiting:
            return hold  # the usual case needs no ranking
        return ownership.ended_by_exit([hold for hold in holds if not hold.exiting], scope, (caller,))

    def begin_exit(self, local: ThreadLocal, hold: KeyHold, caller: CallerRef) -> None:
        """Make the calling thread the owner of a hold whose block it is ending.

        If the block began on another thread, its token moves too, because an overridden `release()` may read it.
        """
        hold.exiting, hold.caller = True, caller
        has_moved = hold.in_block and self._blocks.get(hold) is not _attributes(local)
        if has_moved and hold.open and getattr(local, "token", None) is None:
            self.hide(local, hold)
            show(local, hold)

    def end_block(self, hold: KeyHold) -> None:
        """Forget a block. Idempotent."""
        hold.in_block = hold.exiting = False
        self._blocks.pop(hold, None)
