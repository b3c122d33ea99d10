"""A primary with two replicas and three sentinels, and an operator's actions on them."""

from __future__ import annotations

from contextlib import ExitStack

from support.clusters import call
from support.sentinels import NAME, watched_master
from support.servers import HOST, Server

from chaos.failover.topologies import wait_for
from chaos.recovery.clients import tags_of
from chaos.recovery.deployment import DETECTION_MS, OPTIONS, Deployment, is_primary, replication

FAILOVER_TIMEOUT_MS = 6000  # for a promotion; an election without a winner is repeated after twice this time


class Sentinels(Deployment):
    """`stack` stops the servers."""

    service = NAME

    def __init__(self, stack: ExitStack, kind: str) -> None:
        self._watched = stack.enter_context(watched_master(kind, *OPTIONS))
        self.sentinels = self._watched.sentinels
        self.shards, self.tags = [list(self._watched.servers)], tags_of(0)
        for sentinel in self.sentinels:
            call(sentinel, "SENTINEL SET", NAME, "down-after-milliseconds", DETECTION_MS)
            call(sentinel, "SENTINEL SET", NAME, "failover-timeout", FAILOVER_TIMEOUT_MS)

    def startup_ports(self, spare_for: int | None = None) -> list[int]:
        return [sentinel.port for sentinel in self.sentinels]

    def roles(self) -> dict[int, str]:
        return super().roles() | {sentinel.port: "sentinel" for sentinel in self.sentinels}

    def promote(self, replica: Server) -> None:
        def is_preferred() -> bool:
            known = self.sentinels[0].admin().sentinel_slaves(NAME)
            preferred = [each for each in known if each["slave-priority"] == 1]
            states = [(each["port"], each["flags"], each["master-link-status"]) for each in preferred]
            return states == [(replica.port, "slave", "ok")]

        primary = self.primary(0)
        for server in self.servers:
            call(server, "CONFIG SET", "replica-priority", 1 if server is replica else 100)
        wait_for("the sentinel prefers the replica", lambda: not is_preferred())
        self._watched.failover()
        self.wait_until_replaced(0, primary)
        self.wait_until_healthy()

    def wait_until_replaced(self, shard: int, primary: Server) -> None:
        wait_for(
            "every sentinel names another primary",
            lambda: any(self._watched.master(each) is primary for each in range(len(self.sentinels))),
        )

    def _disagreement(self) -> str:
        states = [sentinel.admin().sentinel_master(NAME) for sentinel in self.sentinels]
        views, primary = {(state["port"], state["flags"]) for state in states}, self._watched.master()
        if views != {(primary.port, "master")} or not is_primary(primary):
            return f"the sentinels see {views}"
        for server in self.servers:  # the sentinels would take 10 s to reconfigure a former primary
            if server is not primary and replication(server).get("master_port") != primary.port:
                call(server, "REPLICAOF", HOST, primary.port)
        return ""
