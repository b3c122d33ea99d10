"""The `release` command: decide which keys may be deleted, and report what happened."""

from __future__ import annotations

from redis.asyncio import Redis

from .._admin.database import Database
from .._admin.entries import MAX_TOKEN_BYTES, KeyEntry, Kind, Role
from .._admin.errors import CommandError
from .._admin.lookup import Candidates, look_up
from .._admin.revoke import Notification, Outcome, notify, revoke
from .._admin.roles import remove_reader_id
from .._log import printable
from .output import EXIT_ERROR, EXIT_FREE, EXIT_OK, note, note_if_pattern, shell_word

_RELEASED = "{key} is free now, or the next one has it. Its holder was: {owner}.\n"
FORCED = _RELEASED + (
    "The holder was notified, but cannot be stopped from here: if it is still running, "
    "two holders may be in the critical section."
)
_BROADCAST = _RELEASED + (
    "If that holder is still running, two holders may be in the critical section. The processes connected to this "
    "cluster node were notified; whether the holder is among them is unknown."
)
_NOT_NOTIFIED = _RELEASED + (
    "The key was deleted, but its holder could not be notified: {failure}. "
    "If it is still running, two holders may be in the critical section until it next renews or releases the lock."
)
_DESCRIPTIONS = {
    Kind.CERTAIN: "a lock",
    Kind.RECOGNIZED: "a lock",
    Kind.POSSIBLE: "a UUID, which can be a lock (such as redis-py's) or application data",
    Kind.CUSTOM: "application data, or a lock with a custom token",
}


def _unambiguous_locks(found: Candidates) -> list[KeyEntry]:
    """Return the keys of the one lock or semaphore that the name refers to; otherwise nothing."""
    direct = [entry for entry in found.direct if entry.is_uuid]
    permits = [entry for entry in found.permits if entry.is_uuid]
    distinct_locks = len({entry.title for entry in direct}) + bool(permits)
    if distinct_locks == 1 and all(entry.kind >= Kind.RECOGNIZED for entry in direct + permits):
        return direct + permits
    return []


def _with_token(found: Candidates, token: bytes) -> list[KeyEntry]:
    """Return the key that was named with `--token`, if it exists. Raise CommandError if it has another value."""
    for entry in found.entries:
        if entry.value != token or len(token) > MAX_TOKEN_BYTES:
            raise CommandError(
                f"nothing was deleted: --token must be the whole value of '{entry.name}', "
                f"of at most {MAX_TOKEN_BYTES} bytes"
            )
    return found.entries


def _list_candidates(name: str, found: Candidates) -> None:
    note(
        f"Nothing was deleted: '{name}' is ambiguous. If a candidate is a lock, run its command with the same --url:"
    )
    for entry in found.entries:
        if entry.kind > Kind.DATA:
            options = "--force --exact" if entry.kind >= Kind.POSSIBLE else "--force --token TOKEN"
            key = shell_word(entry.name)
            looks_like_option = key.lstrip("$'").startswith("-")
            arguments = f"{options} -- {key}" if looks_like_option else f"{key} {options}"
            holder = f" held by {entry.owner}" if entry.kind is Kind.CERTAIN else ""
            expiry = "no expiry" if entry.ttl_ms < 0 else f"expires in {entry.ttl_ms / 1000:.1f} s"
            note(f"  {entry.name}: {_DESCRIPTIONS[entry.kind]}{holder}; {expiry}")
            note(f"    python -m aioredlock_c release {arguments}")


def _report(entry: KeyEntry, notification: Notification) -> str:
    if entry.records_start:
        return f"{printable(entry.name)} was deleted, so the job can start again as soon as its lock is free."
    subject = entry.name if entry.role is None else f"{entry.title} ({entry.role.value})"
    names = {"key": printable(subject), "owner": printable(entry.owner)}
    if notification.failure is not None:
        return _NOT_NOTIFIED.format(**names, failure=printable(notification.failure))
    return (FORCED if notification.delivered else _BROADCAST).format(**names)


async def _clean_up(database: Database, released: KeyEntry) -> None:
    """After a forced release, remove a reader from the set of readers, or release a writer's turn."""
    if released.role is Role.READER:
        await remove_reader_id(database, released)
    elif released.turn is not None and await revoke(database, released.turn) is Outcome.RELEASED:
        await notify(database, released.turn)


async def _release_all(database: Database, targets: list[KeyEntry]) -> int:
    reports, changed = [], False
    try:
        for entry in targets:
            outcome = await revoke(database, entry)
            if outcome is Outcome.RELEASED:
                reports.append(_report(entry, await notify(database, entry)))
                await _clean_up(database, entry)
            elif outcome is Outcome.CHANGED:
                changed = True
                note(
                    f"{entry.name} was not released: its value has just changed. Check its new holder with `who`."
                )
    finally:  # printed last, so that a closed pipe cannot stop the work halfway
        for report in reports:
            print(report)
    if reports:
        return EXIT_OK
    if changed:
        return EXIT_ERROR
    print("nobody")
    return EXIT_FREE


async def release(
    client: Redis, key: str, *, exact: bool = False, token: str | None = None, dry_run: bool = False
) -> int:
    """Force-release a lock, all holders of a ReadWriteLock, or all permits of a semaphore.

    Args:
        client: A client of the server, or of any cluster node.
        key: The name that the application uses.
        exact: `key` is the full key, and the caller confirms that a UUID in it is a lock's token.
        token: `key` is the full key, and is released only if it has this value.
        dry_run: Only print what would be released.

    Returns:
        The exit status: 0 if released, 1 if the lock is free, 2 if the target is ambiguous or has changed.

    Raises:
        RedisError: A key could not be read or deleted, or `token` does not match.
    """
    async with Database(client) as database:
        found = await look_up(database, key, exact or token is not None)
        if token is not None:
            targets = _with_token(found, database.encode(token))
        elif exact:
            targets = [entry for entry in found.entries if entry.kind >= Kind.POSSIBLE]
        else:
            targets = _unambiguous_locks(found)
        if found.held and not targets:
            _list_candidates(key, found)
            return EXIT_ERROR
        for name in sorted({entry.name for entry in found.entries} - {entry.name for entry in targets}):
            note(f"{name}: left unchanged, because it is not recognized as a lock")
        if found.denied:
            note(f"Keys that this user may not read were skipped, such as '{next(iter(found.denied))}'.")
        if not found.entries:
            note_if_pattern(key)
        # A writer that waits for readers is not a holder. It acquires the lock once they are released.
        targets = [entry for entry in targets if entry.role is not Role.WAITING_WRITER]
        if dry_run and targets:
            for entry in targets:
                holder = "" if entry.records_start else f", held by {entry.owner}"
                print(printable(f"Would release {entry.title}{holder}: {entry.lease}"))
            return EXIT_OK
        return await _release_all(database, targets)
