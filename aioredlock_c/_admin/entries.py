"""Read keys and decide which of them are locks. docs/internals/wire-protocol.md explains the rules."""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, IntEnum

from redis.exceptions import NoPermissionError

from .. import _keys
from ..owner import owner_in
from .database import Database
from .node import expect, is_wrong_type

MAX_TOKEN_BYTES = 255  # one more byte is read, to detect longer values
MISSING = -2  # PTTL's reply

# Hex digits 7 to 12 of our tokens are a timestamp (src/python/system.c). All four are in seconds.
STAMP_UNIT = 16
STAMP_PERIOD = STAMP_UNIT << 24
MAX_RECENT_AGE = 24 * 3600
MAX_CLOCK_LEAD = 2 * 3600

_UUID = re.compile(rb"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}(:.*)?", re.DOTALL)
_OUR_FORMAT = re.compile(
    rb"[0-9a-f]{8}-[0-9a-f]{4}-[48][0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}(:[^:]*:\d+(:\S+)?)?"
)
_REDIS_PY_FORMAT = re.compile(rb"[0-9a-f]{12}[14][0-9a-f]{3}[89ab][0-9a-f]{15}")
_NUMBER_OR_PROSE = re.compile(rb"\A-?\d*(\.\d+)?\Z|[\x00- ]")


class Kind(IntEnum):
    """How strong the evidence is that a key is a lock, in ascending order."""

    DATA = 0
    CUSTOM = 1  # could have been passed to acquire(token=...)
    POSSIBLE = 2  # a UUID, which locks and applications both store
    RECOGNIZED = 3  # enough to release it when the operator names it
    CERTAIN = 4  # enough to print its value unasked


class Role(Enum):
    """What a key means in a ReadWriteLock. The values are for text output, and the names for JSON."""

    READER = "reader"
    WRITER = "writer"
    WAITING_WRITER = "writer, waiting for readers"
    # The server cannot tell whether the only reader, in the writer's process, is the writer itself.
    WRITER_WITH_READER = "writer, waiting for a reader or also reading"
    TURN = "next in line"


def _rounded_age(seconds: int) -> str:
    """Describe an age in minutes, because a token's timestamp is accurate only to 16 s."""
    if seconds < 45:
        return "less than a minute"
    hours, minutes = divmod(round(seconds / 60), 60)
    return f"about {hours} h {minutes} min" if hours else f"about {minutes} min"


def lease_summary(age: int | None, ttl_ms: int, waiting: int | None) -> str:
    """Describe a lease. `age` is in seconds; None means unknown."""
    since = "" if age is None else f"requested {_rounded_age(age)} ago; "
    expiry = "for ever" if ttl_ms < 0 else f"for {ttl_ms / 1000:.1f} s, unless it is renewed"
    if waiting is None:
        return f"{since}{expiry}; the queue could not be read"
    waiters = "1 process waits" if waiting == 1 else f"{waiting} processes wait"
    return f"{since}{expiry}; {waiters} in the queue"


@dataclass(slots=True)
class KeyEntry:
    """A string key, and what is known about it as a lock."""

    name: str
    value: bytes
    ttl_ms: int  # negative: no expiry
    kind: Kind = Kind.DATA
    waiting: int | None = 0  # processes in the queue; None: unreadable
    channel: bytes | None = None  # "arl:TAG:HOST:PID", while the holder is connected
    age: int | None = None  # seconds since the holder requested the lock
    role: Role | None = None
    lock_name: str | None = None  # of the ReadWriteLock
    turn: KeyEntry | None = None  # a writer's second key

    @property
    def title(self) -> str:
        """The name to show: that of the ReadWriteLock, or else the key."""
        return self.lock_name or self.name

    @property
    def is_uuid(self) -> bool:
        """Whether the value is a UUID of any version."""
        return _UUID.fullmatch(self.value) is not None

    @property
    def serves_queue(self) -> bool:
        """Whether the token is of version 8, whose holder grants the lock to the next waiter."""
        return self.value[13:15] == b"-8" and self.is_uuid

    @property
    def records_start(self) -> bool:
        """Whether this is the second key of `at_least`, which has no holder and is left to expire."""
        return self.name.endswith(_keys.AT_LEAST_SUFFIX) and self.kind >= Kind.RECOGNIZED and self.ttl_ms >= 0

    @property
    def owner(self) -> str:
        """Host, process ID and label, as far as they are known; otherwise the token."""
        if self.channel is not None and b":" not in self.value:
            return self.channel.decode(errors="replace").split(":", 2)[2]
        return owner_in(self.value) or ""

    @property
    def lease(self) -> str:
        """The role, age, expiry and queue length in words."""
        if self.records_start:
            return f"records a job's last start; at_least allows the next one in {self.ttl_ms / 1000:.1f} s"
        summary = lease_summary(self.age, self.ttl_ms, self.waiting)
        return summary if self.role is None else f"{self.role.value}; {summary}"


def _kind_of_foreign(entry: KeyEntry) -> Kind:
    """Classify a value that does not have the format of this package's tokens."""
    if _REDIS_PY_FORMAT.fullmatch(entry.value):
        return Kind.POSSIBLE
    if len(entry.value) > MAX_TOKEN_BYTES or entry.value.startswith((b"{", b"[")):
        return Kind.DATA
    return Kind.DATA if entry.ttl_ms < 0 and _NUMBER_OR_PROSE.search(entry.value) else Kind.CUSTOM


def _kind_of_ours(entry: KeyEntry, age: int) -> Kind:
    """Classify a value in the format of this package's tokens, which an application's own UUID can have too."""
    labelled, connected = b":" in entry.value, entry.channel is not None
    named = bool(_keys.LOCK_NAME.search(entry.name) or _keys.READ_WRITE_KEY.fullmatch(entry.name))
    # One random UUID in 2,900 looks recent, and a listing can meet millions. So this alone never makes a key CERTAIN.
    recent = -MAX_CLOCK_LEAD <= age <= MAX_RECENT_AGE
    evidence = sum((entry.serves_queue, named, labelled, connected, bool(entry.waiting)))
    is_our_token = evidence >= 2 or (recent and (labelled or connected))
    # A lock with such a token always expires, so a key without a TTL may be an application's copy of one.
    if entry.ttl_ms < 0:
        return Kind.POSSIBLE if named or is_our_token else Kind.CUSTOM
    if is_our_token:
        return Kind.CERTAIN
    return Kind.RECOGNIZED if entry.serves_queue or named or recent else Kind.POSSIBLE


def _token_age(token: bytes, now: int) -> int:
    """Return the age in seconds, which is negative if the holder's clock is ahead."""
    elapsed = (now // STAMP_UNIT - int(token[6:8] + token[9:13], 16)) * STAMP_UNIT
    return (elapsed + STAMP_PERIOD // 2) % STAMP_PERIOD - STAMP_PERIOD // 2


async def _process_channels(database: Database) -> dict[bytes, bytes]:
    """Return the channels of connected processes by their prefix, or none if they cannot be listed."""
    reply = await database.seed.attempt("PUBSUB", "CHANNELS", _keys.OWNER_CHANNEL_PATTERN)
    channels = [expect(each, bytes) for each in reply] if isinstance(reply, list) else []
    return {channel[: len(_keys.owner_channel_prefix(0))]: channel for channel in channels}


async def classify(database: Database, entries: Sequence[KeyEntry]) -> None:
    """Fill in each entry's kind and, where the server provides them, its holder, age and queue length."""
    ours = []
    for entry in entries:
        if _keys.BELL_KEY.fullmatch(entry.name):
            entry.kind = Kind.DATA
        elif len(entry.value) <= MAX_TOKEN_BYTES and _OUR_FORMAT.fullmatch(entry.value):
            ours.append(entry)
        else:
            entry.kind = _kind_of_foreign(entry)
    if not ours:
        return

    queued = [entry for entry in ours if entry.serves_queue]
    lengths = await database.for_each("LLEN", [database.queue_key(entry.name) for entry in queued])
    for entry, length in zip(queued, lengths, strict=True):
        if not is_wrong_type(length):  # while waiters poll, the queue key is a string
            entry.waiting = length if isinstance(length, int) else None

    channels = await _process_channels(database)
    clock = await database.seed.attempt("TIME")
    now = int(expect(clock[0], bytes) if isinstance(clock, list) else time.time())
    for entry in ours:
        age = _token_age(entry.value, now)
        entry.channel = channels.get(_keys.owner_channel_prefix(int(entry.value[:6], 16)).encode())
        entry.kind = _kind_of_ours(entry, age)
        if entry.channel is not None:  # otherwise the token may be from a release without timestamps
            entry.age = max(age, 0)


async def read_entries(
    database: Database, names: Sequence[str], *, uuids_only: bool = False
) -> tuple[list[KeyEntry], dict[str, NoPermissionError]]:
    """Read and classify keys.

    Args:
        names: The exact keys.
        uuids_only: Skip other values, and never fetch a whole value: these are arbitrary keys from a scan.

    Returns:
        The keys that hold a string, and the errors of those that the user may not read.

    Raises:
        RedisError: Any other error, so that it is never mistaken for a free lock.
    """
    keys = [database.encode(name) for name in names]
    replies = await database.for_each("GETRANGE", keys, 0, MAX_TOKEN_BYTES)
    if not uuids_only and all(isinstance(reply, NoPermissionError) for reply in replies):
        replies = await database.for_each("GET", keys)  # a user who may only take locks lacks GETRANGE
    values, denied = {}, {}
    for name, reply in zip(names, replies, strict=True):
        if isinstance(reply, NoPermissionError):
            denied[name] = reply
        elif reply not in (b"", None) and not is_wrong_type(reply):
            value = expect(reply, bytes)
            if not uuids_only or _UUID.fullmatch(value):
                values[name] = value
    ttls = await database.for_each("PTTL", [database.encode(name) for name in values])
    entries = [
        KeyEntry(name, value, expect(ttl, int))
        for (name, value), ttl in zip(values.items(), ttls, strict=True)
        if ttl != MISSING
    ]
    await classify(database, entries)
    return entries, denied


def _possible_limits(held: set[int]) -> set[int]:
    """Guess the limit, which is part of the list's key. While processes wait, most permits up to it are held."""
    return held | set(range(max(held), max(held) + len(held) + 1))


async def count_permit_waiters(database: Database, entries: Iterable[KeyEntry]) -> None:
    """Update `waiting` of the permits, because the waiters of a large semaphore are in one list and not in queues.

    `entries` must include all held permits of their semaphores.
    """
    semaphores: dict[str, dict[int, KeyEntry]] = defaultdict(dict)
    for entry in entries:
        if entry.kind >= Kind.RECOGNIZED and (found := _keys.PERMIT_KEY.fullmatch(entry.name)):
            semaphores[found["name"]][int(found["number"])] = entry
    names_by_key = {
        database.encode(key): name
        for name, permits in semaphores.items()
        for limit in _possible_limits(set(permits))
        if (key := _keys.related_key(name, _keys.board_role(_keys.LINE, limit), database.is_cluster))
    }
    lengths = await database.for_each("LLEN", list(names_by_key))
    for name, length in zip(names_by_key.values(), lengths, strict=True):
        if isinstance(length, int) and length:
            for permit in semaphores[name].values():
                permit.waiting = max(permit.waiting or 0, length)  # a process can be in a queue and the list
