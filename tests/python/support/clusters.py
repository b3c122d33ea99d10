"""A cluster of real servers: three primaries, and a replica of the first."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import chain
from typing import Any

from support.servers import HOST, Server, start_server
from support.waiting import eventually

SLOTS = 16384
OPTIONS = ("--cluster-enabled", "yes", "--cluster-node-timeout", "1000", "--repl-diskless-sync-delay", "0")


@dataclass
class Cluster:
    """The nodes in their initial roles. Each primary starts with a third of the slots."""

    primaries: list[Server]
    replica: Server

    @property
    def servers(self) -> list[Server]:
        return [*self.primaries, self.replica]

    def slots(self, server: Server) -> set[int]:
        """Return the slots that a node itself claims. The other nodes may learn of a change later."""
        ranges = call(server, "CLUSTER SLOTS") if server.process.poll() is None else []
        mine = [range(first, last + 1) for first, last, primary, *_ in ranges if primary[1] == server.port]
        return set(chain.from_iterable(mine))

    def owner(self, slot: int) -> Server:
        return next(server for server in self.servers if slot in self.slots(server))

    def first_shard(self) -> tuple[Server, Server]:
        """Return the current primary and replica of the first shard, once the replica is connected."""
        pair = self.primaries[0], self.replica
        eventually(
            lambda: {call(server, "ROLE")[3:4] == ["connected"] for server in pair} == {True, False}, 20
        )
        primary, replica = pair if call(pair[0], "ROLE")[0] == "master" else pair[::-1]
        return primary, replica

    def tolerate_stalls(self) -> None:
        """Keep a node that stalls for a second from causing a failover or CLUSTERDOWN."""
        for server in self.servers:
            call(server, "CONFIG SET", "cluster-node-timeout", 60_000)

    def take_over(self, replica: Server) -> None:
        """Promote a replica by a manual failover. Repeat the request, since nodes vote only for replicas they know."""
        for attempt in range(100):
            if attempt % 5 == 0:
                call(replica, "CLUSTER FAILOVER")
            time.sleep(0.2)
            if call(replica, "ROLE")[0] == "master":
                return
        raise AssertionError("no failover")

    def move(self, slot: int, target: Server) -> None:
        """Move a slot with all its keys, as redis-cli does."""
        self.begin_move(slot, target)
        self.move_keys(slot, target)
        self.end_move(slot, target)

    def move_all(self, slots: list[int], source: Server, target: Server) -> None:
        """Move many slots in pipelines, so that each server saves its configuration only once per step."""
        here, there = call(source, "CLUSTER MYID"), call(target, "CLUSTER MYID")
        call_all(target, [("CLUSTER SETSLOT", slot, "IMPORTING", here) for slot in slots])
        call_all(source, [("CLUSTER SETSLOT", slot, "MIGRATING", there) for slot in slots])
        for keys in call_all(source, [("CLUSTER GETKEYSINSLOT", slot, 100) for slot in slots]):
            if keys:
                call(source, "MIGRATE", HOST, target.port, "", 0, 10_000, "KEYS", *keys)
        for server in (target, source, *self.primaries):
            call_all(server, [("CLUSTER SETSLOT", slot, "NODE", there) for slot in slots])

    def begin_move(self, slot: int, target: Server) -> None:
        source = self.owner(slot)
        call(target, "CLUSTER SETSLOT", slot, "IMPORTING", call(source, "CLUSTER MYID"))
        call(source, "CLUSTER SETSLOT", slot, "MIGRATING", call(target, "CLUSTER MYID"))

    def move_keys(self, slot: int, target: Server) -> None:
        source = self.owner(slot)
        while keys := call(source, "CLUSTER GETKEYSINSLOT", slot, 100):
            call(source, "MIGRATE", HOST, target.port, "", 0, 10_000, "KEYS", *keys)

    def end_move(self, slot: int, target: Server) -> None:
        name, source = call(target, "CLUSTER MYID"), self.owner(slot)
        for server in (target, source, *self.primaries):
            call(server, "CLUSTER SETSLOT", slot, "NODE", name)


def call(server: Server, *command: Any) -> Any:
    """Send a command and return the raw reply, without the conversions that redis-py's methods apply."""
    return call_all(server, [command])[0]


def call_all(server: Server, commands: list[tuple[Any, ...]]) -> list[Any]:
    connection: Any = server.admin().connection_pool.get_connection()
    try:
        connection.send_packed_command(connection.pack_commands(commands))
        return [connection.read_response() for _ in commands]
    finally:
        server.admin().connection_pool.release(connection)


def call_concurrently(server: Server, commands: list[tuple[Any, ...]], pipelines: int) -> None:
    """Spread commands that block over several connections, and wait for all replies."""
    pool = server.admin().connection_pool
    connections: list[Any] = [pool.get_connection() for _ in commands[:pipelines]]
    try:
        for index, connection in enumerate(connections):
            connection.send_packed_command(connection.pack_commands(commands[index::pipelines]))
        for index in range(len(commands)):
            connections[index % pipelines].read_response()
    finally:
        for connection in connections:
            pool.release(connection)


def assign_slots(primaries: list[Server]) -> None:
    """Divide the slots evenly among new cluster nodes."""
    count = len(primaries)
    for index, server in enumerate(primaries):
        call(server, "CLUSTER ADDSLOTS", *range(SLOTS * index // count, SLOTS * (index + 1) // count))
        call(server, "CLUSTER SET-CONFIG-EPOCH", index + 1)


def _has_joined(server: Server) -> bool:
    info = call(server, "CLUSTER INFO")
    return "cluster_state:ok" in info and "cluster_known_nodes:4" in info


@contextmanager
def running_cluster(kind: str) -> Iterator[Cluster]:
    """Run a cluster during the block."""
    started: list[Server] = []
    try:
        started += [start_server(kind, *OPTIONS) for _ in range(4)]
        assign_slots(started[:3])
        for server in started[1:]:
            call(server, "CLUSTER MEET", HOST, started[0].port)
        eventually(lambda: all(map(_has_joined, started)), 30, "the servers do not find each other")
        call(started[3], "CLUSTER REPLICATE", call(started[0], "CLUSTER MYID"))
        yield Cluster(started[:3], started[3])
    finally:
        for server in started:
            server.stop()
