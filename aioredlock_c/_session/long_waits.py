"""Explain a long wait behind a key that never expires, which is usually the application's own data."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from .._clients.types import Client
from .._core import CoreHold
from .._log import log, printable
from .._queries.queries import PTTL_NO_EXPIRY, server_key_ttl

SessionT = TypeVar("SessionT")


def log_key_without_ttl(name: str) -> None:
    """Log that a caller is waiting for a key that never expires."""
    log.warning(
        "lock %r is waiting for a key that has no TTL, so the wait may never end. If the key is your application's "
        "data, give the lock a name of its own, such as %r. Otherwise a lock without a timeout has it",
        name,
        f"lock:{name}",
    )


class LongWaits:
    """Checks the keys that a session's callers have long been waiting for, and logs each key without a TTL once."""

    def __init__(self) -> None:
        self._known: set[str] = set()  # keys that were logged, or are being checked

    async def check(self, holds: Sequence[CoreHold[Client, SessionT]]) -> None:
        """Ask for the TTL of each key, one after the other so that the client's pool stays available."""
        for hold in {hold.server_key: hold for hold in holds}.values():
            if hold.waiting and hold.server_key not in self._known:
                self._known.add(hold.server_key)
                if await _has_no_ttl(hold):
                    log_key_without_ttl(hold.key)
                else:
                    self._known.discard(hold.server_key)


async def _has_no_ttl(hold: CoreHold[Client, SessionT]) -> bool:
    try:
        return await server_key_ttl(hold.redis, hold.server_key) == PTTL_NO_EXPIRY
    except Exception as error:  # if the error also affects the lock, the wait raises it
        log.debug("lock %r: the TTL of its key is unknown: %s", hold.key, printable(error))
        return False
