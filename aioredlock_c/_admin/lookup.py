"""Find the keys that a name can refer to: a Redisson's, a Lock's, a ReadWriteLock's, or a Semaphore's permits."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

from redis.exceptions import NoPermissionError, RedisError

from .._keys import AT_LEAST_SUFFIX, PERMIT_INFIX, READERS, REDISSON_PREFIX, permit_key, related_key
from .database import Database
from .entries import KeyEntry, Kind, count_permit_waiters, read_entries
from .errors import CommandError
from .roles import assign_roles, read_parts
from .scan import count_keys, scan_keys

PERMITS = 100  # permits that are always read
MAX_KEYS_TO_SCAN = 200_000  # looking up one name must stay cheap on a large database
PERMIT_BLOCK = 5000  # without a scan, the search ends with a block of this many free permits


@dataclass
class Candidates:
    """The existing keys that a name can refer to."""

    direct: list[KeyEntry]  # with and without Redisson's prefix, and the other keys of a ReadWriteLock
    denied: dict[str, NoPermissionError]
    permits: list[KeyEntry] = field(default_factory=list)

    @property
    def entries(self) -> list[KeyEntry]:
        """All of them, whether locks or not."""
        return self.direct + self.permits

    @property
    def recognized(self) -> list[KeyEntry]:
        """Those that are known to be locks."""
        return [entry for entry in self.entries if entry.kind >= Kind.RECOGNIZED]

    @property
    def held(self) -> list[KeyEntry]:
        """The recognized locks; if there are none, every key that could be a lock."""
        return self.recognized or [entry for entry in self.entries if entry.kind > Kind.DATA]


async def _scan_permit_numbers(database: Database, name: str) -> set[int] | None:
    """Return the numbers of all existing permits, or None if a scan is too expensive or not allowed."""
    prefix = database.encode(name + PERMIT_INFIX)
    pattern = re.sub(rb"[*?\[\]\\]", rb"\\\g<0>", prefix) + b"[1-9]*"
    numbers: set[int] = set()
    try:
        nodes = await database.primaries()
        total = await count_keys(nodes)
        if total is None or total > MAX_KEYS_TO_SCAN:
            return None
        for node in nodes:
            async for keys in scan_keys(database, node, pattern):
                suffixes = (key.removeprefix(prefix) for key in keys)
                numbers.update(int(suffix) for suffix in suffixes if suffix.isdigit())
    except (CommandError, NoPermissionError):
        return None
    return numbers


async def _add_permits(database: Database, name: str, found: Candidates) -> None:
    """Search for permits. The server does not know a semaphore's limit, and any permit can be free."""

    async def read(numbers: Iterable[int]) -> bool:
        entries, denied = await read_entries(database, [permit_key(name, number) for number in numbers])
        found.permits += entries
        found.denied |= denied
        return bool(entries)

    has_permits = await read(range(1, PERMITS + 1))
    if not has_permits and (found.recognized or permit_key(name, 1) in found.denied):
        return  # the name is that of another lock type, or the user may not read permits
    numbers = await _scan_permit_numbers(database, name)
    if numbers is not None:
        await read(sorted(number for number in numbers if number > PERMITS))
        return
    first = PERMITS + 1
    while await read(range(first, first + PERMIT_BLOCK)):
        first += PERMIT_BLOCK


async def look_up(database: Database, name: str, exact: bool = False) -> Candidates:
    """Read the keys that `name` can refer to, or with `exact` only that key.

    Raises:
        RedisError: A key could not be read. Missing permissions are tolerated if another key holds the lock.
    """
    found = Candidates(*await read_entries(database, [name] if exact else [REDISSON_PREFIX + name, name]))
    denied_readers = {}  # kept apart, so that a user who may not read a set of readers can look up other locks
    if not exact:
        try:
            found.direct = await assign_roles(database, found.direct + await read_parts(database, name))
        except NoPermissionError as error:
            denied_readers[related_key(name, READERS, database.is_cluster) or name] = error
        await _add_permits(database, name, found)
        await count_permit_waiters(database, found.permits)
    if found.denied and not any(entry.kind >= Kind.POSSIBLE for entry in found.entries):
        key = name if name in found.denied else next(iter(found.denied))
        hint = "" if exact else "; grant access, or give the lock's full key with --exact"
        raise CommandError(f"cannot read the key '{key}' ({database.describe(found.denied[key])}){hint}")
    found.denied |= denied_readers
    return found


async def read_last_start(database: Database, name: str) -> KeyEntry | None:
    """Return the key with which `at_least` keeps the job `name` from starting, if it exists and can be read."""
    try:
        entries, _ = await read_entries(database, [name + AT_LEAST_SUFFIX])
    except RedisError:  # whether the lock is held does not depend on this key
        return None
    return next((entry for entry in entries if entry.kind >= Kind.POSSIBLE and entry.ttl_ms >= 0), None)
