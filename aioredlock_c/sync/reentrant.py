"""The reentrant locks for threads: RLock, MultiLock and ReadWriteLock."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, TypeAlias

from .. import _arguments
from .._api import holding
from .._api.reentrant_base import MultiLockKind, ReadWriteKind, ReentrantBase, RLockKind, reentrant_options
from .._api.sync_shared import SharedByThreads
from .._arguments import LockName, Seconds
from .._compat.introspection import hide_var_keywords
from .._options import DEFAULT_TTL, LockOptions
from .._portal.exit import release_at_exit
from .._primitives.hold import KeyHold
from .._primitives.hold_group import HoldGroup
from .._primitives.on_lost import ThreadCallback
from .._primitives.owners import Mode
from .._transport.clients import SyncClient
from ..exceptions import LockLostError
from .hold import Hold

if TYPE_CHECKING:
    from typing_extensions import Never

OnLost: TypeAlias = Callable[[Hold, LockLostError], object] | None


class Reentrant(ReentrantBase[Hold], SharedByThreads[HoldGroup, Hold]):
    """The interface of an RLock, a MultiLock, and each side of a ReadWriteLock. `with` yields a `Hold`."""

    def __init__(
        self,
        redis: SyncClient,
        names: Sequence[str | bytes],
        options: LockOptions,
        on_lost: OnLost,
        mode: Mode,
    ) -> None:
        super().__init__(redis, names, options, on_lost, mode)
        self._arl_on_lost = on_lost

    def acquire(self, blocking: bool = True, blocking_timeout: Seconds | None = None) -> Hold | None:
        """Acquire or re-enter the lock. This object keeps the hold until `release()` or `hold.release()`.

        Args:
            blocking: False does not wait.
            blocking_timeout: Seconds to wait in all; 0 does not wait. None uses the constructor's value.

        Returns:
            The hold, or None if somebody else had the lock until the wait ended. Then no key stays locked.

        Raises:
            LockLostError: This thread has lost the lock, and has not released it yet.
            RuntimeError: This thread would wait for itself.
            TypeError, ValueError: An argument is invalid.
            RedisError: The server returned an error, or was unavailable until the wait ended.
        """
        return self._arl_guarded_acquire(self._arl_wait(blocking, blocking_timeout), None)

    def _arl_key_acquired(self, hold: KeyHold) -> None:
        release_at_exit(hold)
        # The Hold may outlive its thread. A later thread with the same ID must not be taken to wait for itself.
        if not hold.in_block and hold.thread != threading.main_thread().ident:
            hold.disown()

    def _arl_new_handle(self, hold: HoldGroup) -> Hold:
        handle = Hold(hold, self._arl_options)
        if self._arl_on_lost is not None:
            holding.set_on_lost(hold, ThreadCallback(self._arl_on_lost, handle))
        return handle


class RLock(Reentrant, RLockKind):
    """A reentrant distributed lock: the thread that holds it can acquire it again, without a command.

    Re-entry works through any RLock or MultiLock with the same connection pool. Other threads wait.
    It excludes a `Lock` of the same name. Threads may share one object.

    Args:
        redis: Any client that `Lock` accepts.
        name: The key, as text or bytes.
        lease: Seconds, or a timedelta. The lock is renewed until it is released, and is free this long after a crash.
        blocking_timeout: Seconds to wait in all; 0 does not wait. None waits without limit, also through an outage.
        on_lost: None logs a loss. A function is called as `on_lost(hold, error)` on a thread of its own.
        raise_on_release_error: False logs a failed release at the end of the block instead of raising.
        yield_to_pollers: Leave a contended key free for a moment now and then, so that polling clients get it too.

    Raises:
        TypeError, ValueError: An argument is invalid, or the client is not supported.
    """

    __module__ = "aioredlock_c.sync"

    @hide_var_keywords
    def __init__(
        self,
        redis: SyncClient,
        name: LockName,
        *,
        lease: Seconds = DEFAULT_TTL,
        blocking_timeout: Seconds | None = None,
        on_lost: OnLost = None,
        raise_on_release_error: bool = True,
        yield_to_pollers: bool = True,
        **unknown: Never,
    ) -> None:
        options = reentrant_options(
            self, unknown, lease, blocking_timeout, raise_on_release_error, yield_to_pollers
        )
        super().__init__(redis, [_arguments.lock_name(name)], options, on_lost, "exclusive")


class MultiLock(Reentrant, MultiLockKind):
    """Several locks that are acquired together, in an order that prevents deadlock.

    ::

        with MultiLock(client, ["account:1", "account:2"]):
            ...

    Each key is an `RLock`. The keys may be in different cluster slots.

    Args:
        redis: Any client that `Lock` accepts.
        names: The keys, in any order. Duplicates count once.
        lease: Seconds, or a timedelta. The lock is renewed until it is released, and is free this long after a crash.
        blocking_timeout: Seconds to wait in all; 0 does not wait. None waits without limit, also through an outage.
        on_lost: None logs a loss. A function is called as `on_lost(hold, error)` on a thread of its own.
        raise_on_release_error: False logs a failed release at the end of the block instead of raising.
        yield_to_pollers: Leave a contended key free for a moment now and then, so that polling clients get it too.

    Raises:
        TypeError, ValueError: An argument is invalid, or the client is not supported.
    """

    __module__ = "aioredlock_c.sync"

    @hide_var_keywords
    def __init__(
        self,
        redis: SyncClient,
        names: Iterable[LockName],
        *,
        lease: Seconds = DEFAULT_TTL,
        blocking_timeout: Seconds | None = None,
        on_lost: OnLost = None,
        raise_on_release_error: bool = True,
        yield_to_pollers: bool = True,
        **unknown: Never,
    ) -> None:
        options = reentrant_options(
            self, unknown, lease, blocking_timeout, raise_on_release_error, yield_to_pollers
        )
        super().__init__(redis, _arguments.lock_names(names), options, on_lost, "exclusive")


class ReadWriteLock(ReadWriteKind):
    """A distributed lock for any number of readers or one writer.

    ::

        catalog = ReadWriteLock(client, "catalog")

        with catalog.read:
            ...

    New readers wait behind a waiting writer. Both sides are reentrant and have the methods of `RLock`. The writer can
    also acquire the read side, but a reader cannot upgrade. Threads may share one object.

    Attributes:
        read: The shared side.
        write: The exclusive side.

    Args:
        redis: Any client that `Lock` accepts.
        name: The writer's key, as text or bytes. The other keys are derived from it.
        lease: Seconds, or a timedelta. The lock is renewed until it is released, and is free this long after a crash.
        blocking_timeout: Seconds to wait in all; 0 does not wait. None waits without limit, also through an outage.
        on_lost: None logs a loss. A function is called as `on_lost(hold, error)` on a thread of its own.
        raise_on_release_error: False logs a failed release at the end of the block instead of raising.
        yield_to_pollers: Leave a contended key free for a moment now and then, so that polling clients get it too.

    Raises:
        TypeError, ValueError: An argument is invalid, or the client is not supported.
    """

    __module__ = "aioredlock_c.sync"

    @hide_var_keywords
    def __init__(
        self,
        redis: SyncClient,
        name: LockName,
        *,
        lease: Seconds = DEFAULT_TTL,
        blocking_timeout: Seconds | None = None,
        on_lost: OnLost = None,
        raise_on_release_error: bool = True,
        yield_to_pollers: bool = True,
        **unknown: Never,
    ) -> None:
        options = reentrant_options(
            self, unknown, lease, blocking_timeout, raise_on_release_error, yield_to_pollers
        )
        names = [_arguments.lock_name(name)]
        self.read = Reentrant(redis, names, options, on_lost, "read")
        self.write = Reentrant(redis, names, options, on_lost, "write")
        self.read._arl_part_of = self.write._arl_part_of = type(self)
        self.redis, self.name = redis, self.write.name

    def __repr__(self) -> str:
        return f"<{type(self).__name__} name={self.name!r}>"

    if not TYPE_CHECKING:  # a type checker reports this mistake better without them

        def __enter__(self, *arguments: object) -> None:
            raise TypeError("Choose a side of the ReadWriteLock: `with lock.read` or `with lock.write`")

        __exit__ = __enter__
