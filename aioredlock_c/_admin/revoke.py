"""The two steps of a forced release: take a lock from its holder, and then notify the holder."""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from redis.exceptions import RedisError

from .. import _core
from .._clients.errors import acl_advice
from .._keys import CHANNEL_PATTERN, SAMPLE_CHANNELS
from .database import Database
from .entries import KeyEntry
from .errors import CommandError
from .node import expect, redirect_in


class Outcome(Enum):
    """The result of a compare-and-delete. The values are the replies of the RELEASE script."""

    RELEASED = 1
    CHANGED = 0
    MISSING = -1


class Notification(NamedTuple):
    """The result of notifying a holder. With neither field set, a broadcast may have reached it."""

    delivered: bool = False
    failure: str | None = None


def _publish_verb(database: Database) -> str:
    return "SPUBLISH" if database.is_cluster else "PUBLISH"


async def _can_grant(database: Database, entry: KeyEntry) -> bool:
    """Return whether the lock has waiters and the user may publish. A grant would otherwise fail halfway."""
    if not entry.waiting:
        return False
    node = database.node_of(database.encode(entry.name))
    reply = await node.attempt(_publish_verb(database), SAMPLE_CHANNELS[0], "")
    return isinstance(reply, int) or redirect_in(reply) is not None


async def _release_and_grant(database: Database, entry: KeyEntry) -> bool:
    """Send the queue script's LEAVE on behalf of the holder. Return whether that has released the key."""
    keys = database.encode(entry.name), database.queue_key(entry.name)
    no_channel, no_ttl, sharded = "0", "0", ["1"] if database.is_cluster else []
    script, _ = _core._scripts()["QUEUE"]
    reply = await database.run_script(script, keys, "LEAVE", entry.value, no_channel, no_ttl, *sharded)
    return reply in (1, -1)  # -1 adds that clients are polling for the key


async def revoke(database: Database, entry: KeyEntry) -> Outcome:
    """Atomically remove a lock if it still has the entry's value, granting it to the next waiter if possible.

    Raises:
        RedisError: The server refused, or the outcome is unknown; the message says which.
    """
    key = database.encode(entry.name)
    grant = await _can_grant(database, entry)
    try:
        if grant and await _release_and_grant(database, entry):
            return Outcome.RELEASED
        # RELEASE has a single key, so it also works while a migration has separated the lock from its queue.
        reply = await database.run_script(_core._scripts()["RELEASE"][0], [key], entry.value)
    except RedisError as error:
        raise CommandError(
            f"it is unknown whether '{entry.name}' was released ({database.describe(error)}); check with `who`"
        ) from None
    if isinstance(reply, RedisError):
        raise CommandError(f"'{entry.name}' was not released ({database.describe(reply)}){acl_advice(reply)}")
    return Outcome(expect(reply, int))


async def notify(database: Database, entry: KeyEntry) -> Notification:
    """Make the former holder and the waiters check the key now. Failures are returned, not raised."""
    key = database.encode(entry.name)
    subcommand = "SHARDCHANNELS" if database.is_cluster else "CHANNELS"
    try:
        channels = expect(await database.node_of(key).attempt("PUBSUB", subcommand, CHANNEL_PATTERN), list)
        replies = await database.for_each(_publish_verb(database), channels, b"- " + key)
        reached = {channel for channel, reply in zip(channels, replies, strict=True) if expect(reply, int)}
    except RedisError as error:
        return Notification(failure=f"Pub/Sub is not available ({database.describe(error)})")
    if entry.channel in reached:
        return Notification(delivered=True)
    if database.is_cluster and entry.serves_queue and reached:  # sharded channels do not identify a process
        return Notification()
    return Notification(failure="it is disconnected, or does not listen for notifications")
