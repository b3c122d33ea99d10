"""One acquisition of an asyncio RLock, MultiLock or ReadWriteLock."""

from __future__ import annotations

from types import TracebackType
from typing import TYPE_CHECKING

from ._api import holding
from ._api.aio_base import TASK_RUNNER, release_hold
from ._api.reentrant_base import HoldBase
from ._arguments import LockName
from ._primitives.on_lost import BlockCanceller

if TYPE_CHECKING:
    from typing_extensions import Self


class Hold(HoldBase):
    """One acquisition of an RLock, a MultiLock or a ReadWriteLock, as `acquire()` and `async with` return it.

    Any task of the same event loop may release it. `async with hold:` releases it at the end of the block.
    """

    __module__ = "aioredlock_c"

    async def fence(self, name: LockName | None = None) -> int:
        """Return a fencing token greater than every token issued earlier for a key. It costs one round trip.

        Args:
            name: The key. It is required if a MultiLock has several.

        Raises:
            LockLostError: The lock is not held.
            ValueError: `name` is missing or not one of the lock's names, or this is a read lock.
            RedisError: The server is unavailable or returned an error.
        """
        return await self._arl_fence(name, TASK_RUNNER)

    async def release(self) -> None:
        """End this acquisition, even if the call is cancelled. The keys stay held while another level of re-entry does.

        Raises:
            LockError: It was released already.
            LockLostError: A lease was lost before the release.
            RedisError: The server returned an error, or is unavailable beyond the client's timeout and retries.
        """
        await release_hold(self._arl_group)

    async def __aenter__(self) -> Self:
        if not self.is_locked():
            await self.release()  # frees its other keys, and raises
        return self

    async def __aexit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        group, raised = self._arl_group, exc_type if exc is None else exc
        cancelled_by_loss = isinstance(group.on_lost, BlockCanceller) and group.on_lost.withdraw(raised)
        try:
            await release_hold(group)
        except Exception as error:
            holding.handle_exit_error(group, self._arl_options, error, raised, cancelled_by_loss)
