"""Locks with a planted bug, which the checkers must detect."""

from __future__ import annotations

from typing import Any

from aioredlock_c import Redisson


class OverestimatesLease(Redisson):
    """Considers its lease valid for longer than the server does."""

    def is_locked(self) -> bool:
        return self.remaining() > 0

    def remaining(self) -> float:
        left = super().remaining()
        return left + 2.0 if left > 0 else 0.0


class ReleasesEarly(Redisson):
    """Releases its key at once, but still claims to hold the lock."""

    async def acquire(self, *arguments: Any, **more: Any) -> bool:
        acquired = await super().acquire(*arguments, **more)
        if acquired:
            await super().release()
        return acquired

    async def release(self) -> None:
        pass

    def is_locked(self) -> bool:
        return True

    def remaining(self) -> float:
        return 0.5


class HidesLoss(Redisson):
    """Never calls `on_lost`."""

    def __init__(self, *arguments: Any, on_lost: object = None, **more: Any) -> None:
        super().__init__(*arguments, **more)


class HasNoWatchdog(Redisson):
    """Is not renewed while its event loop is blocked."""

    def __init__(self, *arguments: Any, **more: Any) -> None:
        super().__init__(*arguments, stall_limit=0, **more)


LOCKS: dict[str, type[Redisson]] = {
    "": Redisson,
    "overestimates_lease": OverestimatesLease,
    "releases_early": ReleasesEarly,
    "hides_loss": HidesLoss,
    "has_no_watchdog": HasNoWatchdog,
}
