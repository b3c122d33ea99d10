"""Count the waiters of large semaphores, which wait in one list instead of the queue of each permit."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from .._keys import LINE, PERMIT_KEY, board_role, related_key
from .database import Database
from .entries import KeyEntry, Kind


def _possible_limits(held: set[int]) -> set[int]:
    """The list's key contains the limit. While processes wait, most permits up to that number are held."""
    return held | set(range(max(held), max(held) + len(held) + 1))


async def count_waiters(database: Database, entries: Iterable[KeyEntry]) -> None:
    """Update `waiting` of the permits. `entries` must include all held permits of their semaphores."""
    semaphores: dict[str, dict[int, KeyEntry]] = defaultdict(dict)
    for entry in entries:
        if entry.kind >= Kind.RECOGNIZED and (found := PERMIT_KEY.fullmatch(entry.name)):
            semaphores[found["name"]][int(found["number"])] = entry
    names_by_key = {
        database.encode(key): name
        for name, permits in semaphores.items()
        for limit in _possible_limits(set(permits))
        if (key := related_key(name, board_role(LINE, limit), database.is_cluster))
    }
    lengths = await database.for_each("LLEN", list(names_by_key))
    for name, length in zip(names_by_key.values(), lengths, strict=True):
        if isinstance(length, int) and length:
            for permit in semaphores[name].values():
                permit.waiting = max(permit.waiting or 0, length)  # a process can be in both
