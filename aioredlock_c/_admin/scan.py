"""Search the whole keyspace for locks."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import NamedTuple

from redis.exceptions import RedisError

from .._keys import PERMIT_INFIX, PERMIT_KEY, REDISSON_PREFIX
from .database import Database
from .entries import MAX_TOKEN_BYTES, MISSING, KeyEntry, Kind, classify, count_permit_waiters, read_entries
from .errors import CommandError
from .node import NodeConnection, expect
from .roles import assign_roles

PAGE = 1000  # keys per SCAN; the script occupies the server for a few milliseconds

# Filters one page on the server, so that unrelated names and values are never transferred. It only reads.
# Returns the next cursor; key, value and TTL of each likely UUID; and the keys that it failed to read.
_FILTER = """\
local cursor, pattern, count, last_byte, redisson_prefix, permit_infix = unpack(ARGV)
local HEX_LENGTH, UUID_LENGTH, VERSION_AT, QUEUE_VERSION, NO_EXPIRY = 32, 36, 15, '8', -1
local UUID_START = '^%x%x%x%x%x%x%x%x%-?%x%x%x%x%-?[148]%x%x%x%-?[89ab]'
local function is_uuid(value)
  local fits = #value == HEX_LENGTH or #value == UUID_LENGTH or value:find('^:', UUID_LENGTH + 1)
  return fits and value:find(UUID_START)
end
local function contains(text, part) return text:find(part, 1, true) end
local next_cursor, keys = unpack(redis.call('SCAN', cursor, 'MATCH', pattern, 'COUNT', count, 'TYPE', 'string'))
local found, unread = {}, {}
for _, key in ipairs(keys) do
  local value = redis.pcall('GETRANGE', key, '0', last_byte)
  if type(value) ~= 'string' then
    table.insert(unread, key)
  elseif is_uuid(value) then
    local ttl = redis.call('PTTL', key)
    local is_data = ttl == NO_EXPIRY and #value == UUID_LENGTH and value:sub(VERSION_AT, VERSION_AT) ~= QUEUE_VERSION
    if not is_data or contains(key, redisson_prefix) or contains(key, permit_infix) then
      table.insert(found, {key, value, ttl})
    end
  end
end
return {next_cursor, found, unread}
"""


class _Page(NamedTuple):
    entries: list[KeyEntry]
    unread: list[bytes]


async def count_keys(nodes: list[NodeConnection]) -> int | None:
    """Return the total number of keys, or None if a node does not report it."""
    total = 0
    for node in nodes:
        size = await node.attempt("DBSIZE")
        if not isinstance(size, int):
            return None
        total += size
    return total


async def scan_keys(
    database: Database, node: NodeConnection, pattern: bytes, cursor: bytes = b"0"
) -> AsyncIterator[list[bytes]]:
    """Yield pages of a node's string keys that match a glob pattern. Raise CommandError if SCAN fails."""
    while True:
        reply = await node.attempt("SCAN", cursor, "MATCH", pattern, "COUNT", PAGE, "TYPE", "string")
        if isinstance(reply, RedisError):
            raise CommandError(
                f"cannot list keys ({database.describe(reply)}); "
                "behind a proxy or without permission to SCAN, use: who NAME"
            )
        cursor, keys = expect(reply, list)
        yield keys
        if cursor == b"0":
            return


async def _pages(database: Database, node: NodeConnection, pattern: bytes) -> AsyncIterator[_Page]:
    """Yield a node's likely locks, filtered by a script. If the server refuses that, yield the keys as `unread`."""
    cursor = b"0"
    arguments = pattern, PAGE, MAX_TOKEN_BYTES, REDISSON_PREFIX, PERMIT_INFIX
    while isinstance(reply := await node.attempt("EVAL", _FILTER, 0, cursor, *arguments), list):
        cursor, found, unread = expect(reply, list)
        entries = [KeyEntry(database.decode(key), value, ttl) for key, value, ttl in found if ttl != MISSING]
        yield _Page(entries, unread)
        if cursor == b"0":
            return
    async for keys in scan_keys(database, node, pattern, cursor):
        yield _Page([], keys)


async def scan_locks(
    database: Database, pattern: str = "*", on_progress: Callable[[int, int | None], None] | None = None
) -> AsyncIterator[list[KeyEntry]]:
    """Yield batches of keys that may be locks, each key once.

    Args:
        pattern: A glob pattern for the keys.
        on_progress: Receives the approximate number of keys scanned, and the total if it is known.

    Raises:
        RedisError: The listing is incomplete. Missing permissions are reported after all readable keys.
    """
    nodes = await database.primaries()
    total = await count_keys(nodes)
    seen: set[str] = set()
    permits: list[KeyEntry] = []  # yielded last, because their waiters can only be counted then
    scanned, denied_count, reason = 0, 0, ""
    for node in nodes:
        async for page in _pages(database, node, database.encode(pattern)):
            await classify(database, page.entries)
            names = [database.decode(key) for key in page.unread]
            entries, denied = await read_entries(database, names, uuids_only=True)
            if denied:
                denied_count += len(denied)
                reason = database.describe(next(iter(denied.values())))
            locks = {
                entry.name: entry
                for entry in await assign_roles(database, page.entries + entries)
                if entry.kind >= Kind.POSSIBLE and entry.name not in seen
            }
            seen.update(locks)
            permits += [locks.pop(name) for name in list(locks) if PERMIT_KEY.fullmatch(name)]
            if locks:
                yield list(locks.values())
            scanned += PAGE
            if on_progress is not None:
                on_progress(scanned, total)
    if permits:
        await count_permit_waiters(database, permits)
        yield permits
    if denied_count:
        raise CommandError(
            f"the list is incomplete: {denied_count:,} of the keys could not be read ({reason}); "
            "use --match to select keys that this user may read"
        )
