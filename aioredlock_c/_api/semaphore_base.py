"""What both forms of the semaphore share."""

from __future__ import annotations

from collections.abc import Sequence
from typing import SupportsIndex

from .. import _arguments
from .._keys import permit_key
from .._options import LockOptions, WaitPolicy
from .._primitives.any_of import AnyOf, Cursor
from .._primitives.hold import KeyHold
from .._primitives.mutex import Mutex
from .._primitives.owners import Caller
from .._primitives.protocols import Primitive
from .._transport.clients import Client
from .._transport.detect import pools_of
from .._transport.queries import key_exists
from ..exceptions import LockError, LockNotAcquiredError, lock_error
from .hold_table import HandleT, PermitTable
from .runner import Runner
from .shared_base import SharedBase


class SemaphoreBase(SharedBase[KeyHold, HandleT]):
    """One lock per permit, so every guarantee of a lock holds for each permit."""

    _arl_table: PermitTable[KeyHold, HandleT]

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

    async def _arl_new_hold(
        self, server_keys: Sequence[str], caller: Caller, wait: WaitPolicy, *, in_block: bool
    ) -> KeyHold | None:
        (server_name,) = server_keys

        def mutex_at(index: int) -> Mutex:
            return Mutex(
                self.redis,
                permit_key(self.name, index + 1),
                permit_key(server_name, index + 1),
                self._arl_options,
            )

        permits: Primitive[KeyHold] = AnyOf(mutex_at, self.limit, self._arl_cursor)
        # Only a task's block is expected to end where it began, so only there can a second wait be a mistake.
        return await permits.acquire(caller.owner if in_block and not self._arl_threaded else None, wait)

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
