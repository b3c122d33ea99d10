"""The public object for one acquisition of a reentrant lock: what both forms share."""

from __future__ import annotations

from .. import _arguments
from .._arguments import LockName, Seconds
from .._holds.group import HoldGroup
from .._options import LockOptions
from .._primitives.read_write.holds import ReaderHold
from .._queries.prefixes import decoded
from .._queries.runner import Runner
from . import holding


class Handle:
    """The base of both `Hold` classes."""

    __reduce_ex__ = holding.refuse_copy

    def __init__(self, group: HoldGroup, options: LockOptions) -> None:
        self._arl_group, self._arl_options = group, options

    @property
    def name(self) -> str:
        """The lock's name. For a `MultiLock`, it lists the first three keys."""
        return self._arl_group.key

    def is_locked(self) -> bool:
        """Check whether this acquisition still holds the lock, without I/O.

        Returns:
            `True` if it has not been released and the lease of every key is still valid.
        """
        return self._arl_group.remaining() > 0

    def remaining(self) -> float:
        """Return the time left on the lease that ends first, without I/O.

        Returns:
            The seconds for which every key stays held even without a renewal, or 0.0 if the lock is not held.
        """
        return self._arl_group.remaining()

    def ensure_held(self, seconds: Seconds | None = None) -> None:
        """Raise an exception unless every key of the lock is held.

        The check uses the local lease and does no I/O, so call it before each step that needs mutual exclusion.

        Args:
            seconds: How much of the lease must remain, from 0.05 to 1e9 seconds. `None` accepts any amount. While
                renewals succeed, about two thirds of the lease or more remain.

        Raises:
            LockLostError: The lock is not held, or less than `seconds` of the lease remains.
            TypeError: `seconds` is not a duration.
            ValueError: `seconds` is out of range.
        """
        holding.ensure_held(self._arl_group, seconds)

    def __repr__(self) -> str:
        return f"<Hold name={self.name!r} {holding.state_text(self.remaining())}>"

    async def _arl_fence(self, name: LockName | None, runner: Runner) -> int:
        group, holds = self._arl_group, self._arl_group.holds
        holding.ensure_held(group)
        if isinstance(holds[0], ReaderHold):
            raise ValueError(
                f"lock {self.name!r}: a reader has no fencing token; only the write lock has one"
            )
        if name is not None:
            wanted = decoded(group.redis, _arguments.lock_name(name))
            holds = [hold for hold in holds if hold.name == wanted]
        if len(holds) != 1:
            raise ValueError(f"name must be one of the lock's names ({self.name}), not {name!r:.200}")
        token = await holding.fence(holds[0], runner)
        holding.ensure_held(group)
        return token
