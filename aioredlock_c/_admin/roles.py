"""Interpret the keys of a ReadWriteLock: its readers, its writer, and the turn that orders its waiters."""

from __future__ import annotations

from collections.abc import Sequence

from redis.exceptions import NoPermissionError

from .._keys import READ_WRITE_KEY, READERS, TURN, related_key
from .database import Database
from .entries import MISSING, KeyEntry, Kind, Role, read_entries
from .errors import CommandError
from .node import expect, is_wrong_type

ALL_MEMBERS = 2**31 - 1  # SRANDMEMBER, unlike SMEMBERS, is among the permissions of the lock itself
PROCESS_TAG = slice(6)  # of a token


async def _read_locks(database: Database, keys: Sequence[str | None]) -> dict[str, KeyEntry]:
    entries, _ = await read_entries(database, [key for key in keys if key is not None])
    return {entry.name: entry for entry in entries if entry.kind >= Kind.RECOGNIZED}


async def _read_readers(database: Database, name: str) -> list[KeyEntry]:
    """Return the readers whose leases have not ended. Raises like `read_parts`."""
    set_key = related_key(name, READERS, database.is_cluster)
    if set_key is None:
        return []
    keys = [database.encode(set_key)]
    if expect((await database.for_each("PTTL", keys))[0], int) == MISSING:
        return []
    (members,) = await database.for_each("SRANDMEMBER", keys, ALL_MEMBERS)
    if is_wrong_type(members):
        return []
    try:
        names = sorted(f"{set_key}:{database.decode(member)}" for member in expect(members, list))
        entries, denied = await read_entries(database, list(filter(READ_WRITE_KEY.fullmatch, names)))
        if denied:
            raise next(iter(denied.values()))
    except NoPermissionError as error:
        raise CommandError(f"cannot list the readers of '{name}' ({database.describe(error)})") from None
    return [entry for entry in entries if entry.kind >= Kind.RECOGNIZED]


async def read_parts(database: Database, name: str) -> list[KeyEntry]:
    """Return the held keys of a ReadWriteLock, other than the writer's.

    Raises:
        NoPermissionError: The user may not check whether there are readers.
        RedisError: They could not be read.
    """
    turn = await _read_locks(database, [related_key(name, TURN, database.is_cluster)])
    return [*turn.values(), *await _read_readers(database, name)]


def _assign_reader_or_turn(entry: KeyEntry) -> None:
    if found := READ_WRITE_KEY.fullmatch(entry.name):
        entry.lock_name = found["name"] or found["tag"]
        entry.role = Role.READER if found["reader"] else Role.TURN


async def _assign_writer(database: Database, entry: KeyEntry, turn: KeyEntry) -> None:
    """Add the turn's waiters to a held key, and mark that key as a writer if its process also holds the turn."""
    entry.waiting = None if entry.waiting is None or turn.waiting is None else entry.waiting + turn.waiting
    entry.queues += turn.queues
    process = entry.value[PROCESS_TAG]
    if turn.value[PROCESS_TAG] != process:
        return  # the key is held by a plain Lock, and the turn's holder waits for it
    readers = [reader.value[PROCESS_TAG] for reader in await _read_readers(database, entry.name)]
    entry.lock_name, entry.turn = entry.name, turn
    if readers == [process]:
        entry.role = Role.WRITER_WITH_READER
    else:
        entry.role = Role.WAITING_WRITER if readers else Role.WRITER


async def assign_roles(database: Database, entries: Sequence[KeyEntry]) -> list[KeyEntry]:
    """Fill in the roles, and return the entries to show. A turn is left out if its lock's main key is held."""
    locks = [entry for entry in entries if entry.kind >= Kind.RECOGNIZED]
    for entry in locks:
        _assign_reader_or_turn(entry)
    by_turn = {
        related_key(entry.name, TURN, database.is_cluster): entry for entry in locks if entry.role is None
    }
    for key, turn in (await _read_locks(database, list(by_turn))).items():
        await _assign_writer(database, by_turn[key], turn)
    writers = await _read_locks(database, [entry.lock_name for entry in locks if entry.role is Role.TURN])
    return [entry for entry in entries if not (entry.role is Role.TURN and entry.lock_name in writers)]


async def remove_reader_id(database: Database, reader: KeyEntry) -> None:
    """Remove a released reader from the set. If the server refuses, the next writer does it."""
    set_key, _, reader_id = database.encode(reader.name).rpartition(b":")
    await database.for_each("SREM", [set_key], reader_id)
