"""The faults and the planned operations. After each of them, the servers become healthy by themselves."""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from support.servers import Server

from chaos.recovery.clients import SHARDS, initial_slots
from chaos.recovery.cluster import Cluster
from chaos.recovery.deployment import DETECTION_MS, Deployment
from chaos.recovery.sentinel import Sentinels


@dataclass
class Operator:
    """Acts on one shard. Each scenario calls `start_late_clients` once, in the middle of its fault."""

    deployment: Deployment
    shard: int
    rng: random.Random
    start_late_clients: Callable[[], None]

    def freeze(self) -> None:
        primary = self.deployment.primary(self.shard)
        primary.process.send_signal(signal.SIGSTOP)
        self.start_late_clients()
        if self.rng.random() < 0.3:  # it wakes up around the election
            time.sleep(DETECTION_MS / 1000)
        else:
            self.deployment.wait_until_replaced(self.shard, primary)
        self._pause(3)
        primary.process.send_signal(signal.SIGCONT)

    def kill(self, await_failover: bool) -> None:
        primary = self.deployment.primary(self.shard)
        primary.process.kill()
        self.start_late_clients()
        if await_failover:
            self.deployment.wait_until_replaced(self.shard, primary)
        self._pause(2)
        primary.restart()

    def fail_over_and_back(self) -> None:
        primary = self.deployment.primary(self.shard)
        self.deployment.promote(self.deployment.replicas(self.shard)[0])
        self.start_late_clients()
        self._pause(3)
        self.deployment.promote(primary)

    def restart_all(self) -> None:
        for shard in range(len(self.deployment.shards)):
            primary, replicas = self.deployment.primary(shard), self.deployment.replicas(shard)
            for replica in replicas:
                self._restart(replica)
            if shard == self.shard:
                self.start_late_clients()
            self.deployment.promote(replicas[0])
            self._pause(1)
            self._restart(primary)

    def add_shard(self) -> None:
        """Move four fifths of the shard's slots, so that most of its clients' channels move too."""
        new, slots = self.deployment.add_shard(), initial_slots(self.shard)
        self._move(slots[: len(slots) * 4 // 5], new, new)

    def remove_shard(self, stop: bool) -> None:
        others = [shard for shard in range(SHARDS) if shard != self.shard]
        servers = [*self.deployment.replicas(self.shard), self.deployment.primary(self.shard)]
        self._move(initial_slots(self.shard), *self.rng.choices(others, k=2))
        self._pause(2)
        for server in servers:
            self.deployment.remove(self.shard, server)
            if stop:
                server.stop()

    def replace_primary(self) -> None:
        primary = self.deployment.primary(self.shard)
        self.deployment.promote(self.deployment.add_replica(self.shard))
        self.start_late_clients()
        self._pause(1)
        self.deployment.remove(self.shard, primary)

    def remove_primary_and_sentinel(self) -> None:
        primary = self.deployment.primary(self.shard)
        self.deployment.sentinels.pop(0).stop()
        self.start_late_clients()
        self.deployment.promote(self.deployment.replicas(self.shard)[0])
        self._pause(1)
        self.deployment.shards[self.shard].remove(primary)
        primary.stop()

    def _move(self, slots: range, first_target: int, second_target: int) -> None:
        half = len(slots) // 2
        self.deployment.move(slots[:half], self.shard, first_target)
        self.start_late_clients()
        self._pause(2)
        self.deployment.move(slots[half:], self.shard, second_target)

    def _restart(self, server: Server) -> None:
        server.process.terminate()
        self._pause(1)
        server.restart()
        self.deployment.wait_until_healthy()

    def _pause(self, max_seconds: float) -> None:
        """Let the seed decide how much the clients notice before the next step."""
        time.sleep(self.rng.uniform(0, max_seconds))


@dataclass(frozen=True)
class Scenario:
    """One fault or operation on one kind of deployment.

    Attributes:
        shards: The shards among which the seed chooses.
        is_planned: A primary is available almost all the time, so every unprotected lease can be renewed.
        keeps_keys: The keys that were replicated before the fault survive it.
    """

    deployment: type[Deployment]
    play: Callable[[Operator], None]
    shards: tuple[int, ...]
    is_planned: bool = True
    keeps_keys: bool = True


def _common(name: str, deployment: type[Deployment], shards: tuple[int, ...]) -> dict[str, Scenario]:
    planned = partial(Scenario, deployment, shards=shards)
    fault = partial(planned, is_planned=False)
    return {
        f"{name}-freeze": fault(Operator.freeze),
        f"{name}-rejoin": fault(partial(Operator.kill, await_failover=True)),
        f"{name}-crash": fault(partial(Operator.kill, await_failover=False), keeps_keys=False),
        f"{name}-failback": planned(Operator.fail_over_and_back),
        f"{name}-rolling": planned(Operator.restart_all),
    }


ANY = tuple(range(SHARDS))
FIRST, OTHERS = ANY[:1], ANY[1:]
SCENARIOS = {
    **_common("cluster", Cluster, ANY),
    "cluster-grow": Scenario(Cluster, Operator.add_shard, ANY),
    "cluster-replace": Scenario(Cluster, Operator.replace_primary, ANY),
    "cluster-remove": Scenario(Cluster, partial(Operator.remove_shard, stop=False), OTHERS),
    "cluster-remove-stop": Scenario(Cluster, partial(Operator.remove_shard, stop=True), OTHERS),
    "cluster-remove-startup": Scenario(Cluster, partial(Operator.remove_shard, stop=False), FIRST),
    "cluster-remove-startup-stop": Scenario(Cluster, partial(Operator.remove_shard, stop=True), FIRST),
    **_common("sentinel", Sentinels, FIRST),
    "sentinel-remove": Scenario(Sentinels, Operator.remove_primary_and_sentinel, FIRST),
}
