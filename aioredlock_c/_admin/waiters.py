"""Read who waits for a lock. Each step covers all queues at once, so their length adds no round trips."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from .. import _keys
from .._transport.resp import strings_in
from .database import Database
from .entries import KeyEntry, Role
from .node import NodeConnection, Reply, is_wrong_type
from .processes import TOKEN, Processes, Waiter, owner_of

# Anything else in the list is application data, which is never shown.
_QUEUE_ENTRY = re.compile(rb"(?P<channel>[0-9a-f]{16}) (?P<token>%b) \d+" % TOKEN.pattern)
# In a record of the hash of a large semaphore's waiters: the channel, and its value for a process that polls.
_CHANNEL_FIELD, _NO_CHANNEL = slice(3, 4), b"-"


class _Queued(NamedTuple):
    """A process in a queue, or in the line of a large semaphore. Without a token or a channel, that is empty."""

    channel: bytes
    token: bytes


_Queues = dict[str, list[_Queued]]  # by the key of their lock; a queue that could not be read is missing


async def _read_lists(database: Database, keys: Mapping[str, bytes]) -> dict[str, list[bytes]]:
    """Return the elements of each list that can be read, under the name that it has in `keys`."""
    replies = await database.for_each("LRANGE", list(keys.values()), 0, -1)
    lists: dict[str, list[bytes]] = {}
    for name, reply in zip(keys, replies, strict=True):
        if isinstance(reply, list) or is_wrong_type(reply):  # while waiters poll, a queue's key is a string
            lists[name] = strings_in(reply)
    return lists


async def _read_queues(database: Database, names: Iterable[str]) -> _Queues:
    lists = await _read_lists(database, {name: database.queue_key(name) for name in names})
    return {
        name: [
            _Queued(_keys.CHANNEL_PREFIX.encode() + found["channel"], found["token"])
            for found in filter(None, map(_QUEUE_ENTRY.fullmatch, elements))
        ]
        for name, elements in lists.items()
    }


async def _without_twins(database: Database, queues: _Queues) -> _Queues:
    """On a cluster, "job" and "{job}" share a queue. A waiter's heartbeat has the length of the key that it wants."""
    keys = [database.queue_key(name) + b":" + place.token for name in queues for place in queues[name]]
    heartbeats = iter(await database.for_each("GET", keys))

    def is_for(name: str, heartbeat: Reply) -> bool:
        has_length = isinstance(heartbeat, bytes) and heartbeat.isdigit()
        return not has_length or heartbeat == b"%d" % len(database.encode(name))

    return {name: [place for place in queues[name] if is_for(name, next(heartbeats))] for name in queues}


async def _in_order_of_lines(database: Database, bells: _Queues) -> _Queues:
    """Return the lines of large semaphores, each under the key of its bell.

    A line has the order and a hash has the channels, but only the bell's queue has the tokens. That queue is never
    served, so it also keeps the processes that have died long ago.
    """

    def key_of(bell: str, role: str) -> bytes:
        return database.encode(_keys.board_key_beside(bell, role))

    lines = await _read_lists(database, {bell: key_of(bell, _keys.LINE) for bell in bells})
    fields = [(key_of(bell, _keys.WAITERS), process) for bell in lines for process in lines[bell]]
    records = iter(await database.for_each_field("HGET", fields))
    result = {}
    for bell, line in lines.items():
        own = [next(records) for _ in line]
        if not any(isinstance(record, Exception) for record in own):
            tokens = dict(bells[bell])
            channels = [b"".join(each.split()[_CHANNEL_FIELD]) for each in own if isinstance(each, bytes)]
            result[bell] = [
                _Queued(channel if channel != _NO_CHANNEL else b"", tokens.get(channel, b""))
                for channel in channels
            ]
    return result


async def _unsubscribed(database: Database, queues: _Queues) -> set[bytes]:
    """Return the channels of the waiters that are known to be disconnected, by the test of the queue script."""
    by_node: dict[NodeConnection, set[bytes]] = defaultdict(set)
    for name, places in queues.items():
        for place in places:
            if place.channel:
                by_node[database.node_of(database.encode(name))].add(place.channel)
    found: set[bytes] = set()
    for node, channels in by_node.items():
        reply = await node.attempt("PUBSUB", "SHARDNUMSUB" if database.is_cluster else "NUMSUB", *channels)
        if isinstance(reply, list):
            counts = dict(zip(reply[::2], reply[1::2], strict=False))
            found.update(channel for channel in channels if counts.get(channel) == 0)
    return found if found and (database.is_cluster or await database.is_standalone_primary()) else set()


async def _identify(database: Database, queues: _Queues) -> dict[str, list[Waiter]]:
    if not any(queues.values()):
        return {name: [] for name in queues}
    processes, unsubscribed = await Processes.read(database), await _unsubscribed(database, queues)

    def waiter(channel: bytes, token: bytes) -> Waiter:
        owner = owner_of(token, processes.channel_of(token)) if token else None
        age = max(processes.age_of(token), 0) if token and processes.has_timestamp(token) else None
        return Waiter(owner, age, channel in unsubscribed)

    return {name: [waiter(*place) for place in places] for name, places in queues.items()}


def _merged(queues: Iterable[Sequence[Waiter]]) -> list[Waiter]:
    """Join the queues of a semaphore, in all of which a process can wait at once, with a different token in each."""

    def identity(waiter: Waiter) -> tuple[str | None, bool]:
        is_named = waiter.owner is not None and ":" in waiter.owner
        return waiter.owner if is_named else None, waiter.disconnected

    result: list[Waiter] = []
    for queue in sorted(queues, key=len, reverse=True):
        unmatched = Counter(map(identity, result))
        for waiter in queue:
            unmatched[identity(waiter)] -= 1
            if unmatched[identity(waiter)] < 0:
                result.append(waiter)
    return result


def _by_lock(entries: Iterable[KeyEntry]) -> list[list[KeyEntry]]:
    """Group the permits of each semaphore, and the holders of each ReadWriteLock."""
    groups: dict[tuple[bool, str], list[KeyEntry]] = defaultdict(list)
    for entry in entries:
        groups[entry.semaphore is not None, entry.semaphore or entry.title].append(entry)
    return list(groups.values())


async def read_waiters(database: Database, entries: Sequence[KeyEntry]) -> None:
    """Fill in each entry's `waiters`, unless a queue cannot be read. A permit gets those of its whole semaphore."""
    bells = {bell for entry in entries for bell in entry.bells}
    queues = await _read_queues(database, bells.union(*(entry.queues for entry in entries)))
    if database.is_cluster:
        queues = await _without_twins(database, queues)
    queues |= await _in_order_of_lines(database, {bell: queues.pop(bell) for bell in bells & set(queues)})
    waiters = await _identify(database, queues)

    def queues_of(sharers: Sequence[KeyEntry]) -> list[list[Waiter]] | None:
        names = dict.fromkeys(name for entry in sharers for name in (*entry.bells, *entry.queues))
        is_readable = all(entry.waiting is not None for entry in sharers) and names.keys() <= waiters.keys()
        return [waiters[name] for name in names] if is_readable else None

    for group in _by_lock(entries):
        if group[0].semaphore is not None:
            found = queues_of(sorted(group, key=lambda permit: permit.name))  # a scan has no fixed order
            merged = None if found is None else _merged(found)
            for permit in group:
                permit.waiters = merged
        else:
            for entry in group:
                found = queues_of([entry])
                entry.waiters = None if found is None else [waiter for queue in found for waiter in queue]


def with_waiters(entries: Iterable[KeyEntry]) -> list[tuple[list[KeyEntry], list[Waiter]]]:
    """Return the entries of each lock or semaphore with all its known waiters, in order. Call `read_waiters` first."""
    result = []
    for group in _by_lock(entries):
        # A writer waits in the queue of a reader, ahead of everybody who waits behind that writer.
        ordered = sorted(group, key=lambda entry: entry.role is not Role.READER)
        distinct = ordered if group[0].semaphore is None else ordered[:1]
        result.append((group, [waiter for entry in distinct for waiter in entry.waiters or ()]))
    return result
