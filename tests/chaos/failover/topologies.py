"""A primary with two replicas, under sentinels or in a cluster. Clients and replicas reach each server by its gate.

Only the successor can be promoted, and failure detection is slow except while a scenario awaits the failover. So a
slow machine cannot cause another failover.
"""

from __future__ import annotations

import itertools
import ssl
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import NamedTuple

import redis
from support.clusters import assign_slots, call
from support.servers import HOST, Server, start_server

from chaos.failover.gate import Gate
from chaos.failover.jobs import ISOLATED_USER, SERVICE

HASH_TAG = "{b}"  # in the first third of the slots
FAST_DETECTION_MS, SLOW_DETECTION_MS = 1000, 600_000
STEP_TIMEOUT = 120.0  # seconds; a sentinel that was not scheduled for 2 s does nothing for 30 s


class ScenarioError(Exception):
    """An expected event did not occur."""


def wait_for(event: str, missing: Callable[[], object]) -> None:
    """Wait until `missing()` returns nothing."""
    deadline = time.monotonic() + STEP_TIMEOUT
    while True:
        try:
            if not (rest := missing()):
                return
        except (redis.ConnectionError, redis.TimeoutError) as error:  # a promotion disconnects all clients
            rest = error
        if time.monotonic() > deadline:
            raise ScenarioError(f"timed out waiting until {event}: {rest}")
        time.sleep(0.2)


class Member(NamedTuple):
    server: Server
    gate: Gate


class Topology:
    """The servers. `stack` stops them. A client of the kind `name` connects to `ports`."""

    name: str
    ports: list[int]
    server_options = ""

    def __init__(self, stack: ExitStack, kind: str, tls: ssl.SSLContext) -> None:
        self._stack, self._kind, self._tls = stack, kind, tls
        self.servers: list[Server] = []
        self.primary, self.successor, self.follower = (self._start_member() for _ in range(3))

    def new_gate(self, target: int = 0) -> Gate:
        return self._stack.enter_context(Gate(self._tls, target))

    def set_detection(self, milliseconds: int) -> None:
        """Set the time after which an unresponsive primary is replaced."""
        raise NotImplementedError

    def _start_server(self, *options: str, config: str | None = None) -> Server:
        self.servers.append(server := start_server(self._kind, *options, config=config))
        self._stack.callback(server.stop)
        return server

    def _start_member(self) -> Member:
        gate = self.new_gate()
        options = (
            f"--replica-announce-port {gate.port} --cluster-announce-port {gate.port} "
            f"--repl-diskless-sync no --repl-timeout 3600 {self.server_options}"
        )
        server = self._start_server(*options.split())
        gate.target = server.port
        call(server, "ACL SETUSER", ISOLATED_USER, "reset", "on", "nopass", "~*", "allchannels", "+@all")
        return Member(server, gate)

    def _wait_for_replicas(self) -> None:
        replicas = self.successor.server, self.follower.server
        wait_for(
            "the replicas are online",
            lambda: [each.port for each in replicas if "master_link_status:up" not in call(each, "INFO")],
        )


class SentinelTopology(Topology):
    name = "sentinel"

    def __init__(self, stack: ExitStack, kind: str, tls: ssl.SSLContext) -> None:
        super().__init__(stack, kind, tls)
        call(self.follower.server, "CONFIG SET", "replica-priority", 0)
        for replica in self.successor, self.follower:
            call(replica.server, "REPLICAOF", HOST, self.primary.gate.port)
        self._wait_for_replicas()
        config = (
            f"sentinel monitor {SERVICE} {HOST} {self.primary.gate.port} 2\n"
            f"sentinel down-after-milliseconds {SERVICE} {SLOW_DETECTION_MS}\n"
            f"sentinel failover-timeout {SERVICE} 5000\n"
        )
        self._sentinels = [self._start_server("--sentinel", config=config) for _ in range(3)]
        self.ports = [each.port for each in self._sentinels]
        wait_for(
            "the sentinels know all servers",
            lambda: [
                each.port for each in self._sentinels if "slaves=2,sentinels=3" not in call(each, "INFO")
            ],
        )

    def set_detection(self, milliseconds: int) -> None:
        for sentinel in self._sentinels:
            call(sentinel, "SENTINEL SET", SERVICE, "down-after-milliseconds", milliseconds)


class ClusterTopology(Topology):
    """Two more primaries, which store no locks, vote for the successor."""

    name = "cluster"
    server_options = (
        f"--cluster-enabled yes --cluster-node-timeout {SLOW_DETECTION_MS} "
        "--cluster-replica-validity-factor 0 --cluster-migration-barrier 9"
    )

    def __init__(self, stack: ExitStack, kind: str, tls: ssl.SSLContext) -> None:
        super().__init__(stack, kind, tls)
        primaries = [self.primary, self._start_member(), self._start_member()]
        self.ports = [each.gate.port for each in primaries]
        call(self.follower.server, "CONFIG SET", "cluster-replica-no-failover", "yes")
        assign_slots([each.server for each in primaries])
        for server, other in itertools.combinations(self.servers, 2):
            call(server, "CLUSTER MEET", HOST, other.port)
        for _, gate in (*primaries, self.successor, self.follower):
            self._wait_for_all("CLUSTER NODES", f":{gate.port}@")
        self._wait_for_all("CLUSTER INFO", "cluster_state:ok")
        primary_id = call(self.primary.server, "CLUSTER MYID")
        for replica in self.successor, self.follower:
            call(replica.server, "CLUSTER REPLICATE", primary_id)
        self._wait_for_replicas()
        self._wait_for_all("CLUSTER NODES", f"slave {primary_id}")

    def _wait_for_all(self, command: str, text: str) -> None:
        wait_for(
            f"{command} shows {text}",
            lambda: [each.port for each in self.servers if text not in call(each, command)],
        )

    def set_detection(self, milliseconds: int) -> None:
        for server in self.servers:
            if server is not self.primary.server:
                call(server, "CONFIG SET", "cluster-node-timeout", milliseconds)
