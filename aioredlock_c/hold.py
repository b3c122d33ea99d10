"""One acquisition of an asyncio RLock, MultiLock or ReadWriteLock."""

from __future__ import annotations

import sys
from types import TracebackType
from typing import TYPE_CHECKING

from ._api import holding
from ._api.aio_base import TASK_RUNNER, release_hold
from ._api.handle import Handle
from ._arguments import LockName
from ._holds.on_lost import BlockCanceller
from ._holds.scope import scope_of

if TYPE_CHECKING:
    from typing_extensions import Self


class Hold(Handle):
    """One acquisition of an `RLock`, a `MultiLock` or a `ReadWriteLock`.

    `acquire()` and `async with` return it; do not create one yourself. Any task on the same event loop may release it.
    It is also an asynchronous context manager: `async with hold:` releases it at the end of the block.
    """

    __module__ = "aioredlock_c"

    async def fence(self, name: LockName | None = None) -> int:
        """Return a fencing token greater than every token issued earlier for one key of the lock.

        Store the token with the protected data, so that the data store can reject writes from a holder whose lease has
        expired. Each call costs one round trip and issues a new token.

        Args:
            name: The key. It may be omitted unless the lock is a `MultiLock` with several keys.

        Returns:
            The fencing token, a positive `int`.

        Raises:
            LockLostError: The lock is not held.
            ValueError: `name` is missing or is not a key of the lock, or this is a read lock.
            RedisError: The server is unavailable or returned an error.
        """
        return await self._arl_fence(name, TASK_RUNNER)

    async def release(self) -> None:
        """Release this acquisition.

        A key that was re-entered stays held on the server until all of its acquisitions have been released. The release
        continues if the call is cancelled.

        Raises:
            LockError: This acquisition has already been released.
            LockLostError: A lease was lost before the release.
            RuntimeError: The lock is held on another event loop.
            RedisError: The server returned an error, or was unavailable beyond the client's timeout and retries.
        """
        await release_hold(self._arl_group)

    async def __aenter__(self) -> Self:
        """Enter a block at whose end this acquisition is released.

        Returns:
            This object.

        Raises:
            LockError: This acquisition has already been released.
            LockLostError: A lease was lost. The other keys are released.
        """
        if not self.is_locked():
            await self.release()  # frees its other keys, and raises
        self._arl_group.enter_block(scope_of(self, sys._getframe().f_back, threaded=False))
        return self

    async def __aexit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Release this acquisition. An exception from the block takes precedence over a release error."""
        group, raised = self._arl_group, exc_type if exc is None else exc
        cancelled_by_loss = isinstance(group.on_lost, BlockCanceller) and group.on_lost.withdraw(raised)
        try:
            await release_hold(group)
        except Exception as error:
            holding.handle_exit_error(group, self._arl_options, error, raised, cancelled_by_loss)
