"""The semaphore for threads."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, SupportsIndex

from .. import _arguments
from .._api.semaphore_base import SemaphoreBase
from .._api.sync_base import THREAD_RUNNER, run_inline
from .._api.sync_shared import SharedByThreads
from .._arguments import Seconds
from .._compat.introspection import hide_var_keywords
from .._options import lock_options
from .._primitives.hold import KeyHold
from .._transport.clients import SyncClient
from ..exceptions import LockLostError
from .lock import Lock

if TYPE_CHECKING:
    from typing_extensions import Never


class Semaphore(SemaphoreBase[Lock], SharedByThreads[KeyHold, Lock]):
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
        lease: The length of each lease of a renewed permit, and so how long others wait after a crash. It means
            ``timeout=lease, renew=True``, and cannot be combined with `timeout`.
        renew: True renews a permit even with a `timeout`, which is then the length of each lease.
        on_lost: None logs a loss. A function is called as `on_lost(permit, error)` on a thread of its own.
        raise_on_release_error: False logs a failed release at the end of the block instead of raising.
        sleep, thread_local: Accepted for compatibility; they have no effect.

    Raises:
        TypeError, ValueError: An argument is invalid, or the client is not supported.
    """

    __module__ = "aioredlock_c.sync"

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
        lease: Seconds | None = None,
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
            lease=lease,
            yield_to_pollers=False,
        )
        super().__init__(redis, name, limit, options)
        self._arl_on_lost = on_lost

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
        """Ask the server whether all permits are in use, in any process.

        Raises:
            RedisError: The server is unavailable or returned an error.
        """
        return run_inline(self._arl_all_taken(THREAD_RUNNER))

    def _arl_new_handle(self, hold: KeyHold) -> Lock:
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
