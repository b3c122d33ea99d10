"""A cluster in which every primary has a replica, and the operations of `redis-cli --cluster` on it."""

from __future__ import annotations

import itertools
from contextlib import suppress

import redis
from support import clusters
from support.clusters import assign_slots, call, call_all, call_concurrently
from support.servers import Server

from chaos.clock import now
from chaos.failover.topologies import wait_for
from chaos.recovery.clients import Address
from chaos.recovery.deployment import DETECTION_MS, OPTIONS, Deployment, is_primary
from chaos.recovery.sites import Site

NODE_OPTIONS = (
    f"--cluster-node-timeout {DETECTION_MS} --cluster-replica-validity-factor 0 --cluster-allow-replica-migration no"
).split()
FAILOVER_TIMEOUT = 6.0  # seconds until a request is repeated; a node abandons a manual failover after 5 s
SLOTS_PER_STEP = 250
VALKEY_PIPELINES = 50


def node_id(server: Server) -> str:
    return call(server, "CLUSTER MYID")


class Cluster(Deployment):
    """The startup node of default clients is the initial primary of the first shard."""

    shard_counts = 3, 1

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self._drained: list[Address] = []  # the primaries whose whole shard was removed
        self.shards = [[self._start(), self._start()] for _ in range(site.shape.shards)]
        self.has_queue = call(self.servers[0], "COMMAND INFO", "SSUBSCRIBE") != [None]
        assign_slots([primary for primary, _ in self.shards])
        self._meet()
        for primary, replica in self.shards:
            call(replica, "CLUSTER REPLICATE", node_id(primary))
        self.wait_until_healthy()

    def roles(self) -> dict[Address, str]:
        return dict.fromkeys(self._drained, "drained node") | super().roles()

    def wait_until_listed(self) -> None:
        def omits_a_node(server: Server) -> bool:
            listed = {node[2] for _, _, *nodes in call(server, "CLUSTER SLOTS") for node in nodes}
            return len(listed) < len(self.servers)

        wait_for("every node lists the replicas", lambda: any(map(omits_a_node, self.servers)))

    def wait_until_replaced(self, shard: int, primary: Server) -> None:
        if (
            len(self.shards) == 1
        ):  # no other primary can vote, so a managed service promotes the replica itself
            [replica] = [server for server in self.servers if server is not primary]
            wait_for("the replica suspects its primary", lambda: "fail" not in call(replica, "CLUSTER NODES"))
            call(replica, "CLUSTER FAILOVER", "TAKEOVER")
        super().wait_until_replaced(shard, primary)

    def promote(self, replica: Server) -> None:
        repeat_at = now()

        def is_pending() -> bool:
            nonlocal repeat_at
            if now() >= repeat_at:
                repeat_at = now() + FAILOVER_TIMEOUT
                with suppress(redis.ResponseError):  # it has been promoted just now
                    call(replica, "CLUSTER FAILOVER")
            return not is_primary(replica)

        wait_for("the replica takes over", is_pending)
        self.wait_until_healthy()

    def add_shard(self) -> int:
        """Add a primary without slots and its replica. Return the number of their shard."""
        self.shards.append([self._start()])
        self.add_replica(shard := len(self.shards) - 1)
        return shard

    def add_replica(self, shard: int, **settings) -> Server:
        """Add a node, with `settings` for the site's `start`."""
        primary = self.primary(shard)
        self.shards[shard].append(replica := self._start(**settings))
        self._meet()
        call(replica, "CLUSTER REPLICATE", node_id(primary))
        self.wait_until_healthy()
        return replica

    def move(self, slots: range, from_shard: int, to_shard: int) -> None:
        """Migrate slots while clients keep creating keys in them."""
        source, target = self.primary(from_shard), self.primary(to_shard)
        here, there = node_id(source), node_id(target)
        primaries = [target, source]
        primaries += [each for each in self.servers if is_primary(each) and each not in primaries]
        options = ["REPLACE", "AUTH", target.password] if target.password else ["REPLACE"]
        for first in range(0, len(slots), SLOTS_PER_STEP):
            step = slots[first : first + SLOTS_PER_STEP]
            self._set_slots(target, step, "IMPORTING", here)
            self._set_slots(source, step, "MIGRATING", there)
            while any(found := call_all(source, [("CLUSTER GETKEYSINSLOT", slot, 1000) for slot in step])):
                for keys in filter(None, found):
                    call(source, "MIGRATE", *target.address, "", 0, 10_000, *options, "KEYS", *keys)
            for server in primaries:
                self._set_slots(server, step, "NODE", there)

    def remove(self, shard: int, server: Server) -> None:
        """Send the commands of `redis-cli --cluster del-node`, which leave the node running."""
        self.shards[shard].remove(server)
        if not self.shards[shard]:
            self._drained.append(server.address)
        self.advertise()
        for other in self.servers:
            call(other, "CLUSTER FORGET", node_id(server))
        call(server, "CLUSTER RESET", "SOFT")

    def _set_slots(self, server: Server, slots: range, state: str, node: str) -> None:
        """Valkey waits for its replica after each of these commands, so a single pipeline would take minutes."""
        commands = [("CLUSTER SETSLOT", slot, state, node) for slot in slots]
        call_concurrently(server, commands, VALKEY_PIPELINES if self.site.kind == "valkey" else 1)

    def _start(self, **settings) -> Server:
        return self.site.start(*clusters.OPTIONS, *NODE_OPTIONS, *OPTIONS, **settings)

    def _startup_addresses(self, spare_for: int | None) -> list[Address]:
        if self.site.shape.is_advised:
            return [self.site.entry]
        shards = [0] if spare_for is None else [0, 2 if spare_for == 1 else 1]
        return [self.shards[shard][0].address for shard in shards]

    def _meet(self) -> None:
        for server, other in itertools.combinations(self.servers, 2):
            call(server, "CLUSTER MEET", *other.address)
        wait_for("the nodes know each other", self._disagreement)

    def _disagreement(self) -> str:
        views = set()
        for server in self.servers:
            nodes = call(server, "CLUSTER NODES")
            if "fail" in nodes or "cluster_state:ok" not in call(server, "CLUSTER INFO"):
                return f"{server.address} sees a failure:\n{nodes}"
            # Compare each node's ID, its address and name, the ID of its primary, and its slots.
            views.add(frozenset((*row[:2], row[3], *row[8:]) for row in map(str.split, nodes.splitlines())))
        return f"the nodes disagree: {views}" if len(views) > 1 else ""
