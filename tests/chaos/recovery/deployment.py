"""What a scenario can do with the servers, whether they form a cluster or are monitored by sentinels."""

from __future__ import annotations

from abc import ABC, abstractmethod

from support.clusters import call
from support.servers import Server

from chaos.failover.topologies import wait_for
from chaos.recovery.clients import RESTRICTED_USER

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
        tags: Hash tags that cover every shard, before and after any scenario.
        service: The name that the sentinels monitor, if there are any.
        has_queue: Whether waiters can use the queue on these servers.
    """

    shards: list[list[Server]]
    tags: list[str]
    service = ""
    has_queue = True

    @property
    def servers(self) -> list[Server]:
        return [server for shard in self.shards for server in shard]

    def primary(self, shard: int) -> Server:
        return next(filter(is_primary, self.shards[shard]))

    def replicas(self, shard: int) -> list[Server]:
        return [server for server in self.shards[shard] if not is_primary(server)]

    def roles(self) -> dict[int, str]:
        """Return the role of each member by its port."""
        return {server.port: "primary" if is_primary(server) else "replica" for server in self.servers}

    def wait_until_healthy(self) -> None:
        wait_for("the servers are healthy", lambda: self._disagreement() or self._broken_replication())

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
            roles = {server.port: call(server, "ROLE") for server in shard}
            primary, *replicas = sorted(roles.values(), key=lambda role: role[0])
            is_followed = primary[0] == "master" and len(primary[2]) == len(replicas)
            if not is_followed or any(role[3:4] != ["connected"] for role in replicas):
                return f"the roles are {roles}"
        return ""

    @abstractmethod
    def _disagreement(self) -> str:
        """Return an empty string if all agree on the primaries and suspect none of them, or else the reason."""

    @abstractmethod
    def startup_ports(self, spare_for: int | None = None) -> list[int]:
        """Return the ports for a new client. With `spare_for`, one of them survives the removal of that shard."""

    @abstractmethod
    def promote(self, replica: Server) -> None:
        """Carry out a planned failover, and wait until the servers are healthy."""
