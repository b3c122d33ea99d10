"""The reentrant locks for asyncio: RLock, MultiLock and ReadWriteLock."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from . import _arguments
from ._api.aio_base import OnLost, release_hold, watch_for_loss
from ._api.aio_shared import SharedByTasks
from ._api.reentrant_base import MultiLockKind, ReadWriteKind, ReentrantBase, RLockKind, reentrant_options
from ._arguments import LockName, Seconds
from ._compat.introspection import hide_var_keywords
from ._options import DEFAULT_STALL_LIMIT, DEFAULT_TTL, LockOptions
from ._primitives.hold_group import HoldGroup
from ._primitives.owners import Mode
from ._transport.clients import AsyncClient
from .hold import Hold

if TYPE_CHECKING:
    from typing_extensions import Never


class Reentrant(ReentrantBase[Hold], SharedByTasks[HoldGroup, Hold]):
    """The interface of an RLock, a MultiLock, and each side of a ReadWriteLock. `async with` yields a `Hold`."""

    def __init__(
        self,
        redis: AsyncClient,
        names: Sequence[str | bytes],
        options: LockOptions,
        on_lost: OnLost[Hold],
        mode: Mode,
    ) -> None:
        super().__init__(redis, names, options, on_lost, mode)
        self._arl_on_lost = on_lost

    async def acquire(self, blocking: bool = True, blocking_timeout: Seconds | None = None) -> Hold | None:
        """Acquire or re-enter the lock. This object keeps the hold until `release()` or `hold.release()`.

        Args:
            blocking: False does not wait.
            blocking_timeout: Seconds to wait in all; 0 does not wait. None uses the constructor's value.

        Returns:
            The hold, or None if somebody else had the lock until the wait ended. Then no key stays locked.

        Raises:
            LockLostError: This task has lost the lock, and has not released it yet.
            RuntimeError: This task would wait for itself, or `on_lost` is "cancel", which needs `async with`.
            TypeError, ValueError: An argument is invalid.
            RedisError: The server returned an error, or was unavailable until the wait ended.
        """
        return await self._arl_acquire(self._arl_wait(blocking, blocking_timeout), None)

    async def release(self) -> None:
        """Release the newest hold that this task has acquired through this object.

        Raises:
            LockError: This task has none. Another task can call `Hold.release()`.
            LockLostError: A lease was lost before the release.
            RedisError: The server returned an error, or is unavailable beyond the client's timeout and retries.
        """
        await release_hold(self._arl_hold_to_release())

    def _arl_new_handle(self, hold: HoldGroup) -> Hold:
        handle = Hold(hold, self._arl_options)
        watch_for_loss(hold, self._arl_on_lost, handle)
        return handle


class RLock(Reentrant, RLockKind):
    """A reentrant distributed lock: the task that holds it can acquire it again, without a command.

    Re-entry works through any RLock or MultiLock with the same connection pool. Other tasks wait, even child tasks.
    It excludes a `Lock` of the same name. Tasks may share one object.

    Args:
        redis: Any client that `Lock` accepts.
        name: The key, as text or bytes.
        lease: Seconds, or a timedelta. The lock is renewed until it is released, and is free this long after a crash.
        blocking_timeout: Seconds to wait in all; 0 does not wait. None waits without limit, also through an outage.
        on_lost: None logs a loss, a callable is called as `on_lost(hold, error)`, and "cancel" cancels the block.
        stall_limit: Seconds for which the watchdog thread renews the lock while the event loop is blocked.
        raise_on_release_error: False logs a failed release at the end of the block instead of raising.
        yield_to_pollers: Leave a contended key free for a moment now and then, so that polling clients get it too.

    Raises:
        TypeError, ValueError: An argument is invalid, or the client is not supported.
    """

    __module__ = "aioredlock_c"

    @hide_var_keywords
    def __init__(
        self,
        redis: AsyncClient,
        name: LockName,
        *,
        lease: Seconds = DEFAULT_TTL,
        blocking_timeout: Seconds | None = None,
        on_lost: OnLost[Hold] = None,
        stall_limit: Seconds = DEFAULT_STALL_LIMIT,
        raise_on_release_error: bool = True,
        yield_to_pollers: bool = True,
        **unknown: Never,
    ) -> None:
        options = reentrant_options(
            self, unknown, lease, blocking_timeout, raise_on_release_error, yield_to_pollers, stall_limit
        )
        super().__init__(redis, [_arguments.lock_name(name)], options, on_lost, "exclusive")


class MultiLock(Reentrant, MultiLockKind):
    """Several locks that are acquired together, in an order that prevents deadlock.

    ::

        async with MultiLock(client, ["account:1", "account:2"]):
            ...

    Each key is an `RLock`. The keys may be in different cluster slots.

    Args:
        redis: Any client that `Lock` accepts.
        names: The keys, in any order. Duplicates count once.
        lease: Seconds, or a timedelta. The lock is renewed until it is released, and is free this long after a crash.
        blocking_timeout: Seconds to wait in all; 0 does not wait. None waits without limit, also through an outage.
        on_lost: None logs a loss, a callable is called as `on_lost(hold, error)`, and "cancel" cancels the block.
        stall_limit: Seconds for which the watchdog thread renews the lock while the event loop is blocked.
        raise_on_release_error: False logs a failed release at the end of the block instead of raising.
        yield_to_pollers: Leave a contended key free for a moment now and then, so that polling clients get it too.

    Raises:
        TypeError, ValueError: An argument is invalid, or the client is not supported.
    """

    __module__ = "aioredlock_c"

    @hide_var_keywords
    def __init__(
        self,
        redis: AsyncClient,
        names: Iterable[LockName],
        *,
        lease: Seconds = DEFAULT_TTL,
        blocking_timeout: Seconds | None = None,
        on_lost: OnLost[Hold] = None,
        stall_limit: Seconds = DEFAULT_STALL_LIMIT,
        raise_on_release_error: bool = True,
        yield_to_pollers: bool = True,
        **unknown: Never,
    ) -> None:
        options = reentrant_options(
            self, unknown, lease, blocking_timeout, raise_on_release_error, yield_to_pollers, stall_limit
        )
        super().__init__(redis, _arguments.lock_names(names), options, on_lost, "exclusive")


class ReadWriteLock(ReadWriteKind):
    """A distributed lock for any number of readers or one writer.

    ::

        catalog = ReadWriteLock(client, "catalog")

        async with catalog.read:
            ...

    New readers wait behind a waiting writer. Both sides are reentrant and have the methods of `RLock`. The writer can
    also acquire the read side, but a reader cannot upgrade. Tasks may share one object.

    Attributes:
        read: The shared side.
        write: The exclusive side.

    Args:
        redis: Any client that `Lock` accepts.
        name: The writer's key, as text or bytes. The other keys are derived from it.
        lease: Seconds, or a timedelta. The lock is renewed until it is released, and is free this long after a crash.
        blocking_timeout: Seconds to wait in all; 0 does not wait. None waits without limit, also through an outage.
        on_lost: None logs a loss, a callable is called as `on_lost(hold, error)`, and "cancel" cancels the block.
        stall_limit: Seconds for which the watchdog thread renews the lock while the event loop is blocked.
        raise_on_release_error: False logs a failed release at the end of the block instead of raising.
        yield_to_pollers: Leave a contended key free for a moment now and then, so that polling clients get it too.

    Raises:
        TypeError, ValueError: An argument is invalid, or the client is not supported.
    """

    __module__ = "aioredlock_c"

    @hide_var_keywords
    def __init__(
        self,
        redis: AsyncClient,
        name: LockName,
        *,
        lease: Seconds = DEFAULT_TTL,
        blocking_timeout: Seconds | None = None,
        on_lost: OnLost[Hold] = None,
        stall_limit: Seconds = DEFAULT_STALL_LIMIT,
        raise_on_release_error: bool = True,
        yield_to_pollers: bool = True,
        **unknown: Never,
    ) -> None:
        options = reentrant_options(
            self, unknown, lease, blocking_timeout, raise_on_release_error, yield_to_pollers, stall_limit
        )
        names = [_arguments.lock_name(name)]
        self.read = Reentrant(redis, names, options, on_lost, "read")
        self.write = Reentrant(redis, names, options, on_lost, "write")
        self.read._arl_part_of = self.write._arl_part_of = type(self)
        self.redis, self.name = redis, self.write.name

    def __repr__(self) -> str:
        return f"<{type(self).__name__} name={self.name!r}>"

    if not TYPE_CHECKING:  # a type checker reports this mistake better without them

        def __aenter__(self, *arguments: object) -> None:
            raise TypeError(
                "Choose a side of the ReadWriteLock: `async with lock.read` or `async with lock.write`"
            )

        __aexit__ = __aenter__
