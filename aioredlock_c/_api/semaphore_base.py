"""What both forms of the semaphore share."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import SupportsIndex

from .. import _arguments
from .._clients.types import Client
from .._compat.frames import Scope
from .._holds.key import KeyHold
from .._holds.owners import Caller
from .._keys import permit_key
from .._options import LockOptions, WaitPolicy
from .._primitives.semaphore.any_of import AnyOf
from .._primitives.semaphore.board import Board
from .._primitives.semaphore.permits import MAX_WITHOUT_BOARD, Cursor, Permits
from .._primitives.semaphore.primitive import acquire_through_broker
from .._queries.queries import key_exists
from .._queries.runner import Runner
from .._transport.detect import pools_of
from ..exceptions import LockError, LockNotAcquiredError, lock_error
from .hold_table import Entry, HandleT, PermitTable
from .holding import not_acquired_error
from .shared_base import SharedBase


class SemaphoreBase(SharedBase[KeyHold, HandleT]):
    """One lock per permit, so every guarantee of a lock holds for each permit."""

    limit = 0
    _arl_table: PermitTable[HandleT]

    def __init__(self, redis: Client, name: str, limit: SupportsIndex, options: LockOptions) -> None:
        self.limit = _arguments.permit_count(limit)
        suffix = permit_key("", self.limit)
        self.name = _arguments.key_text("name", name, _arguments.MAX_NAME_BYTES - len(suffix))
        pools_of(redis, self._arl_threaded)
        self.redis = redis
        self._arl_options = options
        self._arl_cursor = Cursor()
        self._arl_table = PermitTable()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} name={self.name!r} limit={self.limit}>"

    def _arl_names(self) -> Sequence[str]:
        return (self.name,)

    def _arl_new_hold(
        self, server_keys: Sequence[str], caller: Caller, wait: WaitPolicy, scope: Scope, in_block: bool
    ) -> Awaitable[KeyHold | None]:
        permits = self._arl_permits(server_keys[0])
        if self.limit > MAX_WITHOUT_BOARD:
            return acquire_through_broker(permits, self._arl_cursor, wait)
        # Only a task's block is expected to end where it began, so only there can a second wait be a mistake.
        owner = caller.owner if in_block and not self._arl_threaded else None
        return AnyOf(permits, self._arl_cursor, owner, wait).acquire()

    def _arl_new_entry(
        self, hold: KeyHold, caller: Caller, scope: Scope, in_block: bool
    ) -> Entry[KeyHold, HandleT]:
        hold.scope = scope
        return Entry(hold, caller.ref, scope, in_block)

    def _arl_permits(self, server_name: str) -> Permits:
        return Permits(self.redis, self.name, server_name, self.limit, self._arl_options)

    async def _arl_all_taken(self, runner: Runner) -> bool:
        held_here, server_name = self._arl_table.held_names(), self.name
        if len(held_here) >= self.limit:
            return True
        if self.limit > MAX_WITHOUT_BOARD:
            server_name = await self._arl_server_key(self.name, runner)
        permits = self._arl_permits(server_name)
        board = Board(permits)
        first = await runner.on_loop(board.peek) if board.is_usable() else 1
        if first is None:
            return True
        # A process that does not use the board may hold a permit that is not claimed.
        for offset in range(permits.count_to_search()):
            name = permit_key(self.name, (first - 1 + offset) % self.limit + 1)
            if name not in held_here and not await runner.query(self.redis, key_exists(name)):
                return False
        return True

    def _arl_not_acquired_error(self) -> LockNotAcquiredError:
        if self.limit == 1:
            cause = "its only permit is held by somebody else"
        else:
            cause = f"all {self.limit} permits are held by somebody else"
        return not_acquired_error(self.redis, self.name, self._arl_options, cause, "semaphore")

    def _arl_not_held_error(self) -> LockError:
        text = "has no permit to release: release each permit once, through the object that acquired it"
        return lock_error(LockError, self.redis, self.name, text, "semaphore")
