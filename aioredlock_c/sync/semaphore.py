"""The semaphore for threads."""

from __future__ import annotations

import contextlib
import math
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, SupportsIndex

from .. import _arguments
from .._api import holding
from .._api.permits import Entry
from .._api.semaphore_base import SemaphoreBase
from .._api.sync_base import THREAD_RUNNER, release_hold, resolve, run_inline
from .._arguments import Seconds
from .._compat.frames import Scope, caller_scope
from .._compat.introspection import hide_var_keywords
from .._core import SignalGuard
from .._events import observe
from .._options import WaitPolicy, lock_options
from .._portal.call import Call, call
from .._portal.thread import submit
from .._primitives.hold import KeyHold
from .._primitives.protocols import ThreadId
from .._transport.clients import SyncClient
from .._transport.prefixes import may_rewrite_keys
from ..exceptions import LockError, LockLostError
from .lock import Lock

if TYPE_CHECKING:
    from typing_extensions import Never


class _Progress:
    """How far one guarded call has come. It must have no `__init__`: see src/python/signal_guard.c.

    Attributes:
        call: The acquire on the I/O thread.
        selected: The permits to release were taken out of the table. Set on the I/O thread.
        entries: Those permits, or None if nothing was held.
    """

    call: Call[Entry[Lock] | None] | None = None
    selected = False
    entries: list[Entry[Lock]] | None = None


class Semaphore(SemaphoreBase[Lock], SignalGuard):
    """A distributed semaphore on Redis or Valkey, with the interface of `threading.BoundedSemaphore`.

    Create it once and share it between threads. Each permit is a `sync.Lock` that any thread may release. It is
    renewed while it is held, and is free 10 s after its process has crashed. Times are seconds or timedeltas.

    Args:
        redis: Any client that `sync.Lock` accepts.
        name: The permits are the keys "<name>:permit-1" to "<name>:permit-<limit>".
        limit: The number of permits. Processes with different limits share the first ones.
        blocking_timeout: How long to wait for a permit. None waits without limit, also through an outage.
        blocking: False does not wait.
        timeout: The TTL of a permit. None renews it until it is released.
        renew: True renews a permit even with a `timeout`, which is then the length of each lease.
        on_lost: None logs a loss. A function is called as `on_lost(permit, error)` on a thread of its own.
        raise_on_release_error: False logs a failed release at the end of the block instead of raising.
        sleep, thread_local: Accepted for compatibility; they have no effect.

    Raises:
        TypeError, ValueError: An argument is invalid, or the client is not supported.
    """

    __module__ = "aioredlock_c.sync"
    _arl_threaded = True
    _arl_progress = _Progress

    @hide_var_keywords
    def __init__(
        self,
        redis: SyncClient,
        name: str,
        limit: SupportsIndex,
        blocking_timeout: Seconds | None = None,
        *,
        blocking: bool = True,
        timeout: Seconds | None = None,
        renew: bool | None = None,
        on_lost: Callable[[Lock, LockLostError], object] | None = None,
        raise_on_release_error: bool = True,
        sleep: Seconds = 0.1,
        thread_local: bool = True,
        **unknown: Never,
    ) -> None:
        _arguments.reject_unknown("Semaphore", unknown)
        _arguments.check_on_lost(on_lost, threaded=True)
        options = lock_options(
            timeout,
            sleep,
            blocking,
            _arguments.wait_timeout(blocking_timeout),
            raise_on_release_error=raise_on_release_error,
            renew=renew,
            yield_to_pollers=False,
        )
        super().__init__(redis, name, limit, options)
        self._arl_on_lost = on_lost

    if TYPE_CHECKING:

        def __enter__(self) -> Lock: ...  # type: ignore[override]
        def _arl_guarded_acquire(self, *args: object) -> Lock | None: ...

    def acquire(
        self,
        blocking_timeout: Seconds | bool | None = None,
        timeout: Seconds | None = None,
        *,
        blocking: bool | None = None,
    ) -> Lock | None:
        """Acquire a permit. The semaphore keeps it until `release()` or `permit.release()`.

        Args:
            blocking_timeout: Seconds to wait; 0 does not wait. None uses the constructor's value. True or False in
                this position means `blocking`, as in `threading.Semaphore`.
            timeout: The name of `blocking_timeout` in `threading.Semaphore`. It does not set the permit's TTL.
            blocking: False does not wait. None uses the constructor's value.

        Returns:
            The permit, or None if all permits were in use until the wait ended.

        Raises:
            TypeError, ValueError: The arguments are invalid or contradict each other.
            RedisError: The server returned an error, or was unavailable until the wait ended.
        """
        if isinstance(blocking_timeout, bool) and blocking is None:
            blocking, blocking_timeout = blocking_timeout, None
        seconds = _arguments.wait_timeout(blocking_timeout)
        if timeout is not None:
            if seconds is not None:
                raise TypeError("timeout is another name of blocking_timeout: give only one of them")
            if blocking is not None and not blocking:
                raise ValueError("timeout must not be given with blocking=False")
            seconds = _arguments.wait_timeout(timeout, -math.inf, "timeout")
        return self._arl_guarded_acquire(self._arl_options.resolve_wait(blocking, seconds), None)

    def locked(self) -> bool:
        """Ask the server whether all permits are in use, in any process. It costs up to one round trip per permit.

        Raises:
            RedisError: The server is unavailable or returned an error.
        """
        return run_inline(self._arl_all_taken(THREAD_RUNNER))

    def _arl_new_permit(self, hold: KeyHold) -> Lock:
        options = self._arl_options
        permit = Lock(
            self.redis,
            hold.name,
            options.timeout,
            thread_local=False,
            raise_on_release_error=options.raise_on_release_error,
            renew=options.renew,
            on_lost=self._arl_on_lost,
            yield_to_pollers=False,
        )
        permit._arl_keep(hold)
        return permit

    # ---- called by SignalGuard ----

    def _arl_enter(self, progress: _Progress) -> Lock:
        permit = self._arl_acquire(
            progress, self._arl_options.resolve_wait(), caller_scope(self, entering=True)
        )
        if permit is None:
            raise self._arl_not_acquired_error()
        return permit

    def _arl_acquire(self, progress: _Progress, wait: WaitPolicy, scope: Scope | None) -> Lock | None:
        observation = observe(self, self.redis, self.name, threaded=True)
        try:
            server_name = self.name
            if may_rewrite_keys(self.redis):
                server_name, wait = resolve(self.redis, self.name, wait)
            progress.call = Call()
            entry = progress.call.run(self._arl_take, server_name, _this_thread(), scope, wait)
        except BaseException as error:
            if observation is not None:
                observation.wait_failed(error)
            raise
        permit = None if entry is None else self._arl_permit(entry)
        if observation is not None:
            holding.report_wait(observation, None if entry is None else entry.hold)
        return permit

    def _arl_release(self, progress: _Progress) -> None:
        entry = self._arl_entry_to_release(progress, None)
        if entry is None:
            raise self._arl_not_held_error()
        self._arl_permit(entry).release()

    def _arl_exit(self, progress: _Progress, raised: BaseException | None) -> None:
        entry = self._arl_entry_to_release(progress, caller_scope(self, entering=False))
        if entry is not None:
            self._arl_permit(entry).__exit__(None, raised, None)
        elif progress.entries is None and raised is None:
            raise self._arl_not_held_error()

    def _arl_entry_to_release(self, progress: _Progress, scope: Scope | None) -> Entry[Lock] | None:
        """Return the caller's entry, and release those of earlier exits that could not be matched until now."""

        async def select(owner: ThreadId) -> list[Entry[Lock]]:
            return self._arl_select(progress, owner, scope)

        entries = call(select, _this_thread())
        for earlier in entries[1:]:
            with contextlib.suppress(LockError):  # it does not concern this caller
                release_hold(earlier.hold)
        return entries[0] if entries else None

    def _arl_recover_acquire(self, progress: _Progress) -> None:
        if progress.call is not None:
            progress.call.roll_back(self._arl_abandon)

    def _arl_recover_release(self, progress: _Progress) -> None:
        submit(self._arl_abandon_selected, progress, _this_thread(), None)

    def _arl_recover_exit(self, progress: _Progress) -> None:
        submit(self._arl_abandon_selected, progress, _this_thread(), caller_scope(self, entering=False))

    # ---- on the I/O thread ----

    def _arl_select(self, progress: _Progress, owner: ThreadId, scope: Scope | None) -> list[Entry[Lock]]:
        if not progress.selected:
            table, progress.selected = self._arl_table, True
            progress.entries = (
                table.take_for_release(owner) if scope is None else table.take_for_exit(owner, scope)
            )
        return progress.entries or []

    def _arl_abandon_selected(self, progress: _Progress, owner: ThreadId, scope: Scope | None) -> None:
        for entry in self._arl_select(progress, owner, scope):
            entry.hold.abandon()

    def _arl_abandon(self, entry: Entry[Lock] | None) -> None:
        if entry is not None:
            self._arl_table.discard(entry)
            entry.hold.abandon()


def _this_thread() -> ThreadId:
    return ThreadId(threading.get_ident())
