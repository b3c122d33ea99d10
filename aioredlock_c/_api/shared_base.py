"""The base of the objects that several callers can hold at once: the semaphore and the reentrant locks."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import TYPE_CHECKING, ClassVar, Generic

from .._clients.types import Client
from .._compat.frames import Scope
from .._holds.owners import Caller
from .._options import LockOptions, WaitPolicy
from .._queries.prefixes import decoded
from .._queries.queries import written_key
from .._queries.runner import Runner
from .._transport.detect import effective_client, may_rewrite_keys
from ..exceptions import LockError, LockNotAcquiredError
from .hold_table import Entry, HandleT, HoldT, HoldTable


class SharedBase(Generic[HoldT, HandleT]):
    """Each acquisition is an entry in a table, and its caller receives a public object for it: the handle.

    A public class combines a form (`aio_shared` or `sync_shared`) with a kind (`semaphore_base` or `reentrant_base`).

    Attributes:
        name: The name in messages and events.
    """

    redis: Client
    name = ""
    if not TYPE_CHECKING:  # `mock.create_autospec` sees only the attributes of the class
        redis = None
    _arl_threaded: ClassVar[bool]
    _arl_options: LockOptions
    _arl_table: HoldTable[HoldT, HandleT]

    def _arl_handle(self, entry: Entry[HoldT, HandleT]) -> HandleT:
        """Return the entry's handle, and create it if there is none."""
        handle = entry.live_handle()
        if handle is None:
            handle = self._arl_new_handle(entry.hold)
            self._arl_table.set_handle(entry, handle)
        return handle

    async def _arl_server_key(self, name: str | bytes, runner: Runner) -> str:
        """Return the key that the server receives for a name, for a query."""
        if may_rewrite_keys(effective_client(self.redis)):
            name = await runner.query(self.redis, written_key(name))
        return decoded(self.redis, name)

    # ---- provided by subclasses ----

    def _arl_names(self) -> Sequence[str | bytes]:
        """Return the names to resolve, as the application gave them."""
        raise NotImplementedError

    def _arl_new_hold(
        self, server_keys: Sequence[str], caller: Caller, wait: WaitPolicy, scope: Scope, in_block: bool
    ) -> Awaitable[HoldT | None]:
        """Run the algorithm. `server_keys` are the names with the client's key prefix."""
        raise NotImplementedError

    def _arl_new_entry(
        self, hold: HoldT, caller: Caller, scope: Scope, in_block: bool
    ) -> Entry[HoldT, HandleT]:
        """Record in a hold who has acquired it, and create its entry."""
        raise NotImplementedError

    def _arl_new_handle(self, hold: HoldT) -> HandleT:
        raise NotImplementedError

    def _arl_not_acquired_error(self) -> LockNotAcquiredError:
        raise NotImplementedError

    def _arl_not_held_error(self) -> LockError:
        raise NotImplementedError
