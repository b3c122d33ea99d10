"""Route commands to a single server, a proxy, or the nodes of a cluster."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Sequence

from redis.asyncio import Redis
from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot
from redis.exceptions import NoPermissionError, ResponseError

from .._keys import queue_key, slot_probe_key
from .._transport.resp import strings_in
from .errors import CommandError, describe_error
from .node import Address, Command, NodeConnection, Reply, expect, redirect_in

MAX_REDIRECTS = 5


class Database:
    """A server, a proxy or a whole cluster, reached through a client's address. Use it with `async with`.

    `seed` is the connection to that address. redis-py's cluster client is no substitute: it cannot start from a Unix
    socket, and it needs CLUSTER SLOTS, which Redis 6.2 counts as @dangerous.
    """

    def __init__(self, client: Redis, is_cluster: bool = False) -> None:
        self.is_cluster = is_cluster
        self.seed = NodeConnection(client.connection_pool)
        self._client = client
        self._encoding: str = client.connection_pool.connection_kwargs.get("encoding", "utf-8")
        self._nodes: dict[Address, NodeConnection] = {}
        self._slots: dict[int, NodeConnection] = {}

    async def __aenter__(self) -> Database:
        try:
            await self._discover()
        except BaseException:
            await self.seed.close()
            raise
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        for node in {self.seed, *self._nodes.values()}:
            await node.close()

    async def _discover(self) -> None:
        """Find out whether the server is a cluster node, and read the slot map if the user may. Reject a sentinel."""
        ranges = await self.seed.attempt("CLUSTER", "SLOTS")
        if isinstance(ranges, list):
            self.is_cluster = True
            seed_id = await self.seed.attempt("CLUSTER", "MYID")
            for each in ranges:
                first, last, (host, port, *details), *_ = expect(each, list)
                address = (host or b"").decode(), port
                if details[:1] == [seed_id]:
                    self._nodes[address] = self.seed
                self._slots.update(dict.fromkeys(range(first, last + 1), self._node_at(address)))
        elif isinstance(ranges, NoPermissionError):
            self.is_cluster |= b"cluster" in await self._hello()
        elif isinstance(ranges, ResponseError) and "unknown command" in str(ranges):
            role = await self.seed.attempt("ROLE")
            if isinstance(role, list) and role[:1] == [b"sentinel"]:
                raise CommandError(
                    "this is a sentinel, which stores no locks; use redis+sentinel://HOST:PORT/SERVICE"
                )

    async def _hello(self) -> set[bytes]:
        """Return the words with which the server describes itself. Every user may send HELLO."""
        hello: object = await self.seed.attempt("HELLO")  # a map in RESP3, and a flat list in RESP2
        return set(strings_in(list(hello.values()) if isinstance(hello, dict) else hello))

    async def is_standalone_primary(self) -> bool:
        """Return whether all processes connect to this server. A replica has their keys, but not their channels."""
        return not self.is_cluster and {b"standalone", b"master"} <= await self._hello()

    def _node_at(self, address: Address) -> NodeConnection:
        if address not in self._nodes:
            self._nodes[address] = NodeConnection(self._client.connection_pool, address)
        return self._nodes[address]

    def encode(self, name: str) -> bytes:
        """Convert a name to the bytes of its key."""
        return name.encode(self._encoding, "surrogateescape")

    def decode(self, key: bytes) -> str:
        """Convert any key to a name, reversibly."""
        return key.decode(self._encoding, "surrogateescape")

    def queue_key(self, name: str) -> bytes:
        return self.encode(queue_key(name, self.is_cluster))

    def describe(self, error: Exception) -> str:
        """Describe an error without credentials."""
        return describe_error(error, self._client)

    def node_of(self, key: bytes) -> NodeConnection:
        """Return the node that owns a key's slot, as far as is known."""
        return self._slots.get(key_slot(key), self.seed) if self.is_cluster else self.seed

    def slot_owners(self) -> dict[Address, NodeConnection]:
        """Return the cluster nodes that are known to own a slot, by address."""
        owners = set(self._slots.values())
        return {address: node for address, node in sorted(self._nodes.items()) if node in owners}

    def count_unknown_slots(self) -> int:
        """Return the number of cluster slots without a known owner."""
        return REDIS_CLUSTER_HASH_SLOTS - len(self._slots)

    async def primaries(self) -> list[NodeConnection]:
        """Return every node that can store keys. Raise RedisError if they cannot all be identified."""
        if not self.is_cluster:
            return [self.seed]
        await self._locate_unknown_slots()
        nodes = list(self._slots.values())
        # A new primary receives keys before it owns its first slot. Its line has no field for slot ranges.
        table = await self.seed.attempt("CLUSTER", "NODES")
        for line in table.decode().splitlines() if isinstance(table, bytes) else ():
            _, address, flags, *rest = line.partition(" [")[0].split()
            if len(rest) == 5 and flags in ("master", "myself,master"):
                host, _, port = address.partition("@")[0].rpartition(":")
                nodes.append(self.seed if "myself" in flags else self._node_at((host, int(port))))
        return list(dict.fromkeys(nodes))

    async def _locate_unknown_slots(self) -> None:
        """Without CLUSTER SLOTS, learn the owners from the redirections for one key in each slot."""
        probes: dict[int, bytes] = {}
        keys = map(slot_probe_key, itertools.count())
        while len(probes) + len(self._slots) < REDIS_CLUSTER_HASH_SLOTS:
            key = next(keys)
            if (slot := key_slot(key)) not in self._slots:
                probes[slot] = key
        for slot, reply in zip(probes, await self.for_each("EXISTS", list(probes.values())), strict=True):
            expect(reply, int)
            self._slots.setdefault(slot, self.seed)

    async def for_each(self, verb: str, keys: Sequence[bytes], *arguments: bytes | int) -> list[Reply]:
        """Run `verb key arguments...` for each key. Error replies are returned, not raised."""
        return await self._route([(key, (verb, key, *arguments)) for key in keys])

    async def for_each_field(self, verb: str, fields: Sequence[tuple[bytes, bytes]]) -> list[Reply]:
        """Like `for_each`, for pairs of a hash's key and a field."""
        return await self._route([(key, (verb, key, field)) for key, field in fields])

    async def run_script(self, script: str, keys: Sequence[bytes], *arguments: bytes | str) -> Reply:
        """Run a script on the node of its first key. An error reply is returned, not raised."""
        return (await self._route([(keys[0], ("EVAL", script, len(keys), *keys, *arguments))]))[0]

    async def _route(self, requests: Sequence[tuple[bytes, Command]]) -> list[Reply]:
        """Send one pipeline to each node, and follow redirections."""
        replies: list[Reply] = [None] * len(requests)
        # Indexes of requests, by their node and by whether they must be preceded by ASKING.
        pending: dict[tuple[NodeConnection, bool], list[int]] = defaultdict(list)
        for index, (key, _) in enumerate(requests):
            pending[self.node_of(key), False].append(index)
        for _ in range(MAX_REDIRECTS + 1):
            batches, pending = pending, defaultdict(list)
            for (node, asking), indexes in batches.items():
                commands = [requests[index][1] for index in indexes]
                if asking:
                    commands = [each for command in commands for each in (("ASKING",), command)]
                received = await node.pipeline(commands)
                for index, reply in zip(indexes, received[1::2] if asking else received, strict=True):
                    replies[index] = reply
                    if redirect := redirect_in(reply):
                        self.is_cluster = True
                        target = self._node_at(redirect.address)
                        if redirect.permanent:
                            self._slots[key_slot(requests[index][0])] = target
                        pending[target, not redirect.permanent].append(index)
        return replies
