"""A primary with two replicas and three sentinels, and an operator's actions on them."""

from __future__ import annotations

from support.clusters import call
from support.sentinels import NAME, Watched
from support.servers import Server

from chaos.failover.topologies import wait_for
from chaos.recovery.clients import Address
from chaos.recovery.deployment import DETECTION_MS, OPTIONS, Deployment, is_primary, replication
from chaos.recovery.sites import Site

FAILOVER_TIMEOUT_MS = 6000  # for a promotion; an election without a winner is repeated after twice this time
CONFIG = f"""
sentinel monitor {NAME} %s %d 2
sentinel down-after-milliseconds {NAME} {DETECTION_MS}
sentinel failover-timeout {NAME} {FAILOVER_TIMEOUT_MS}
"""


def _address(state: dict) -> Address:
    return state["ip"], state["port"]


class Sentinels(Deployment):
    """The sentinels report IP addresses in every shape."""

    service = NAME
    shard_counts = (1,)

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.shards = [[site.start("--repl-diskless-sync-delay", "0", *OPTIONS) for _ in range(3)]]
        self._follow(primary := self.servers[0])
        # A sentinel that does not find the replicas at its start looks again only ten seconds later.
        wait_for("the replicas are connected", self._broken_replication)
        config = CONFIG % primary.address
        if site.password:
            config += f"sentinel auth-pass {NAME} {site.password}\n"
        self.sentinels = [site.start("--sentinel", config=config) for _ in range(3)]
        self.wait_until_healthy()

    def roles(self) -> dict[Address, str]:
        return super().roles() | {sentinel.address: "sentinel" for sentinel in self.sentinels}

    def promote(self, replica: Server) -> None:
        def is_preferred() -> bool:
            known = self.sentinels[0].admin().sentinel_slaves(NAME)
            preferred = [each for each in known if each["slave-priority"] == 1]
            states = [(_address(each), each["flags"], each["master-link-status"]) for each in preferred]
            return states == [(replica.address, "slave", "ok")]

        primary = self.primary(0)
        for server in self.servers:
            call(server, "CONFIG SET", "replica-priority", 1 if server is replica else 100)
        wait_for("the sentinel prefers the replica", lambda: not is_preferred())
        Watched(self.servers, self.sentinels).failover()
        self.wait_until_replaced(0, primary)
        self.wait_until_healthy()

    def wait_until_listed(self) -> None:
        """Return at once, because clients ask the sentinels only for the primary."""

    def wait_until_replaced(self, shard: int, primary: Server) -> None:
        def names_primary(sentinel: Server) -> bool:
            return sentinel.admin().sentinel_get_master_addr_by_name(NAME) == primary.address

        wait_for("every sentinel names another primary", lambda: any(map(names_primary, self.sentinels)))

    def _startup_addresses(self, spare_for: int | None) -> list[Address]:
        if self.site.shape.has_names:
            return [(self.site.name_of(each), each.port) for each in self.sentinels]
        return [self.site.entry] if self.site.shape.is_advised else [each.address for each in self.sentinels]

    def _disagreement(self) -> str:
        for sentinel in self.sentinels:
            known = {sentinel.address, *map(_address, sentinel.admin().sentinel_sentinels(NAME))}
            if unknown := {each.address for each in self.sentinels} - known:
                return f"the sentinel {sentinel.address} does not know {unknown}"
        states = [sentinel.admin().sentinel_master(NAME) for sentinel in self.sentinels]
        views = {(_address(state), state["flags"]) for state in states}
        for server in self.servers:
            if views == {(server.address, "master")} and is_primary(server):
                self._follow(server)  # the sentinels would take 10 s to reconfigure a former primary
                return ""
        return f"the sentinels see {views}"

    def _follow(self, primary: Server) -> None:
        """Make all other servers replicas. No option does that, so that a restarted server begins as a primary."""
        for server in self.servers:
            state = replication(server)
            if primary.address not in (server.address, (state.get("master_host"), state.get("master_port"))):
                call(server, "REPLICAOF", *primary.address)
