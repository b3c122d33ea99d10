"""What both forms of the semaphore share."""

from __future__ import annotations

import weakref
from typing import ClassVar, Generic, SupportsIndex

from .. import _arguments
from .._compat.frames import Scope
from .._keys import permit_key
from .._options import LockOptions, WaitPolicy
from .._primitives.any_of import AnyOf, Cursor
from .._primitives.hold import KeyHold
from .._primitives.mutex import Mutex
from .._primitives.protocols import Owner, Primitive
from .._transport.clients import Client
from .._transport.detect import pools_of
from .._transport.queries import key_exists
from ..exceptions import LockError, LockNotAcquiredError, lock_error
from .permits import Entry, PermitT, PermitTable
from .runner import Runner


class SemaphoreBase(Generic[PermitT]):
    """One lock per permit, so every guarantee of a lock holds for each permit."""

    _arl_threaded: ClassVar[bool]

    def __init__(self, redis: Client, name: str, limit: SupportsIndex, options: LockOptions) -> None:
        self.limit = _arguments.permit_count(limit)
        suffix = permit_key("", self.limit)
        self.name = _arguments.key_text("name", name, _arguments.MAX_NAME_BYTES - len(suffix))
        pools_of(redis, self._arl_threaded)
        self.redis = redis
        self._arl_options = options
        self._arl_cursor = Cursor()
        self._arl_table: PermitTable[PermitT] = PermitTable()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} name={self.name!r} limit={self.limit}>"

    async def _arl_take(
        self, server_name: str, owner: Owner, scope: Scope | None, wait: WaitPolicy
    ) -> Entry[PermitT] | None:
        """Acquire a permit and keep it. `server_name` is the name with the client's key prefix."""

        def mutex_at(index: int) -> Mutex:
            return Mutex(
                self.redis,
                permit_key(self.name, index + 1),
                permit_key(server_name, index + 1),
                self._arl_options,
            )

        permits: Primitive[KeyHold] = AnyOf(mutex_at, self.limit, self._arl_cursor)
        # Only a task's block is expected to end where it began, so only there can a second wait be a mistake.
        hold = await permits.acquire(None if scope is None or self._arl_threaded else owner, wait)
        if hold is None:
            return None
        entry: Entry[PermitT] = Entry(hold, owner, scope)
        self._arl_table.add(entry)
        return entry

    def _arl_permit(self, entry: Entry[PermitT]) -> PermitT:
        """Return the entry's lock object, and create it if there is none."""
        permit = entry.live_permit()
        if permit is None:
            permit = self._arl_new_permit(entry.hold)
            entry.permit = weakref.ref(permit)
            if entry.scope is not None or entry.hold.on_lost is not None:
                entry.keep_alive = permit
        return permit

    def _arl_new_permit(self, hold: KeyHold) -> PermitT:
        raise NotImplementedError

    async def _arl_all_taken(self, runner: Runner) -> bool:
        held_here = self._arl_table.held_names()
        for number in range(1, self.limit + 1):
            name = permit_key(self.name, number)
            if name not in held_here and not await runner.query(self.redis, key_exists(name)):
                return False
        return True

    def _arl_not_acquired_error(self) -> LockNotAcquiredError:
        waited = self._arl_options.resolve_wait().timeout
        text = f"was not acquired within {waited} s: somebody else has every permit (limit {self.limit})"
        return lock_error(LockNotAcquiredError, self.redis, self.name, text, "semaphore")

    def _arl_not_held_error(self) -> LockError:
        text = "has no permit to release: release each permit once, through the object that acquired it"
        return lock_error(LockError, self.redis, self.name, text, "semaphore")
