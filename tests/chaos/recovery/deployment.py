"""What a scenario can do with the servers, whether they form a cluster or are monitored by sentinels."""

from __future__ import annotations

from abc import ABC, abstractmethod

from support.clusters import call
from support.servers import Server

from chaos.failover.topologies import wait_for
from chaos.recovery.clients import RESTRICTED_USER, Address, Settings, tags_of
from chaos.recovery.sites import Site

DETECTION_MS = 3000  # until a silent primary counts as failed; a busy machine stalls it for much less
# The user is an option so that it survives a restart. CLUSTER SLOTS hides a replica until it has received a ping.
OPTIONS = f"--repl-ping-replica-period 1 --user {RESTRICTED_USER} on nopass ~* resetchannels +@all".split()


def is_primary(server: Server) -> bool:
    return call(server, "ROLE")[0] == "master"


def replication(server: Server) -> dict:
    return server.admin().info("replication")


class Deployment(ABC):
    """Primaries with their replicas.

    Attributes:
        shards: The current members of each shard. Sentinel has one shard.
        sentinels: The current sentinels. A cluster has none.
        shard_counts: The numbers of shards that it can begin with. Default clients get the first.
        tags: Hash tags that cover every shard, before and after any scenario.
        service: The name that the sentinels monitor, if there are any.
        has_queue: Whether waiters can use the queue on these servers.
    """

    shard_counts: tuple[int, ...]
    service = ""
    has_queue = True

    def __init__(self, site: Site) -> None:
        self.site = site
        self.shards: list[list[Server]] = []
        self.sentinels: list[Server] = []
        self.tags = [tag for shard in range(site.shape.shards) for tag in tags_of(shard, site.shape.shards)]

    @property
    def servers(self) -> list[Server]:
        return [server for shard in self.shards for server in shard]

    def primary(self, shard: int) -> Server:
        return next(filter(is_primary, self.shards[shard]))

    def replicas(self, shard: int) -> list[Server]:
        return [server for server in self.shards[shard] if not is_primary(server)]

    def roles(self) -> dict[Address, str]:
        return {server.address: "primary" if is_primary(server) else "replica" for server in self.servers}

    def settings(self, spare_for: int | None = None) -> Settings:
        """Return the settings for a new client. With `spare_for`, an address survives the removal of that shard."""
        addresses = self._startup_addresses(spare_for)
        return Settings(addresses, self.service, self.site.password, self.site.shape.is_advised)

    def advertise(self, without: Server | None = None) -> None:
        """Update the name that always leads to a running sentinel or cluster node."""
        self.site.advertise([each for each in self.sentinels or self.servers if each is not without])

    def unplug(self, server: Server) -> None:
        """Prepare for a server to stop. It is advertised again once it is a healthy member."""
        self.advertise(without=server)
        self.site.unplug(server)

    def wait_until_healthy(self) -> None:
        wait_for("the servers are healthy", lambda: self._disagreement() or self._broken_replication())
        self.advertise()

    def wait_until_replicated(self, shard: int) -> None:
        """Wait until the replicas have everything that has been written so far."""
        offset = replication(self.primary(shard))["master_repl_offset"]
        wait_for(
            "the replicas have caught up",
            lambda: any(replication(each)["master_repl_offset"] < offset for each in self.shards[shard]),
        )

    def wait_until_replaced(self, shard: int, primary: Server) -> None:
        """Wait for an automatic failover, without sending anything to the failed primary."""
        others = [server for server in self.shards[shard] if server is not primary]
        wait_for("a replica is promoted", lambda: not any(map(is_primary, others)))

    def _broken_replication(self) -> str:
        for shard in filter(None, self.shards):
            roles = {server.address: call(server, "ROLE") for server in shard}
            primary, *replicas = sorted(roles.values(), key=lambda role: role[0])
            is_followed = primary[0] == "master" and len(primary[2]) == len(replicas)
            if not is_followed or any(role[3:4] != ["connected"] for role in replicas):
                return f"the roles are {roles}"
        return ""

    @abstractmethod
    def _disagreement(self) -> str:
        """Return an empty string if all agree on the primaries and suspect none of them, or else the reason."""

    @abstractmethod
    def _startup_addresses(self, spare_for: int | None) -> list[Address]:
        """Return the addresses for `settings`."""

    @abstractmethod
    def wait_until_listed(self) -> None:
        """Wait until a new client would learn of every replica."""

    @abstractmethod
    def promote(self, replica: Server) -> None:
        """Carry out a planned failover, and wait until the servers are healthy."""
