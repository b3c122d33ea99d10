"""The faults and the planned operations. After each of them, the servers become healthy by themselves."""

from __future__ import annotations

import itertools
import random
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from support.servers import Server

from chaos.clock import now
from chaos.recovery.clients import initial_slots
from chaos.recovery.cluster import Cluster
from chaos.recovery.deployment import DETECTION_MS, Deployment
from chaos.recovery.sentinel import Sentinels
from chaos.recovery.shapes import Shape


@dataclass
class Operator:
    """Acts on one shard. Each scenario calls `start_late_clients` once, in the middle of its fault."""

    deployment: Deployment
    shard: int
    rng: random.Random
    start_late_clients: Callable[[], None]
    down_until: float = 0.0  # no primary replaces a crashed one before this time

    def freeze(self) -> None:
        primary = self.deployment.primary(self.shard)
        self.deployment.unplug(primary)
        primary.process.send_signal(signal.SIGSTOP)
        self.start_late_clients()
        if self.rng.random() < 0.3:  # it wakes up around the election
            time.sleep(DETECTION_MS / 1000)
        else:
            self.deployment.wait_until_replaced(self.shard, primary)
        self._pause(3)
        primary.process.send_signal(signal.SIGCONT)
        self.deployment.site.plug_in(primary)

    def kill(self, await_failover: bool) -> None:
        primary = self.deployment.primary(self.shard)
        self.deployment.unplug(primary)
        killed_at = now()
        primary.process.kill()
        self.start_late_clients()
        if await_failover:
            self.deployment.wait_until_replaced(self.shard, primary)
        self.down_until = killed_at + self._pause(2)
        primary.restart()
        self.deployment.site.plug_in(primary)

    def fail_over_and_back(self) -> None:
        primary = self.deployment.primary(self.shard)
        self.deployment.promote(self.deployment.replicas(self.shard)[0])
        self.start_late_clients()
        self._pause(3)
        self.deployment.promote(primary)

    def restart_all(self, relocate: bool = False) -> None:
        for shard in range(len(self.deployment.shards)):
            primary, replicas = self.deployment.primary(shard), self.deployment.replicas(shard)
            for replica in replicas:
                self._restart(replica, relocate)
            if shard == self.shard:
                self.start_late_clients()
            self.deployment.promote(replicas[0])
            self._pause(1)
            self._restart(primary, relocate)

    def relocate_all(self) -> None:
        """Leave no address that the clients have known. The failover depends on the sentinels, so they move first."""
        for sentinel in self.deployment.sentinels:
            self._restart(sentinel, relocate=True)
        self.restart_all(relocate=True)

    def add_shard(self) -> None:
        """Move four fifths of the shard's slots, so that most of its clients' channels move too."""
        new, slots = self.deployment.add_shard(), self._initial_slots()
        self._move(slots[: len(slots) * 4 // 5], new, new)

    def remove_shard(self, stop: bool) -> None:
        others = [shard for shard in range(len(self.deployment.shards)) if shard != self.shard]
        servers = [*self.deployment.replicas(self.shard), self.deployment.primary(self.shard)]
        self._move(self._initial_slots(), *self.rng.choices(others, k=2))
        self._pause(2)
        for server in servers:
            self.deployment.remove(self.shard, server)
            if stop:
                self._stop(server)

    def replace_primary(self) -> None:
        primary = self.deployment.primary(self.shard)
        self.deployment.promote(self.deployment.add_replica(self.shard))
        self.start_late_clients()
        self._pause(1)
        self.deployment.remove(self.shard, primary)

    def replace_under_same_name(self) -> None:
        """The former primary keeps running as a replica, and so redirects its clients to its own name."""
        successor = self.deployment.add_replica(self.shard, successor_of=self.deployment.primary(self.shard))
        self.deployment.promote(successor)
        self.deployment.site.claim_name(successor)
        self.start_late_clients()

    def remove_primary_and_sentinel(self) -> None:
        primary = self.deployment.primary(self.shard)
        self._stop(self.deployment.sentinels.pop(0))
        self.start_late_clients()
        self.deployment.promote(self.deployment.replicas(self.shard)[0])
        self._pause(1)
        self.deployment.shards[self.shard].remove(primary)
        self._stop(primary)

    def _initial_slots(self) -> range:
        return initial_slots(self.shard, self.deployment.site.shape.shards)

    def _move(self, slots: range, first_target: int, second_target: int) -> None:
        half = len(slots) // 2
        self.deployment.move(slots[:half], self.shard, first_target)
        self.start_late_clients()
        self._pause(2)
        self.deployment.move(slots[half:], self.shard, second_target)

    def _stop(self, server: Server) -> None:
        self.deployment.unplug(server)
        server.stop()

    def _restart(self, server: Server, relocate: bool) -> None:
        self.deployment.unplug(server)
        server.process.terminate()
        self._pause(1)
        if relocate:
            self.deployment.site.relocate(server)
        else:
            self.deployment.site.plug_in(server)
        server.restart()
        self.deployment.wait_until_healthy()

    def _pause(self, max_seconds: float) -> float:
        """Let the seed decide how much the clients notice before the next step. Return the seconds that it chose."""
        time.sleep(seconds := self.rng.uniform(0, max_seconds))
        return seconds


@dataclass(frozen=True)
class Scenario:
    """One fault or operation on one kind of deployment.

    Attributes:
        needs: The words that its shapes must have. A scenario that stops no server has "refuses".
        shards: The shards among which the seed chooses, if not all.
        is_planned: A primary is available almost all the time, so every unprotected lease can be renewed.
        keeps_keys: The keys that were replicated before the fault survive it.
    """

    deployment: type[Deployment]
    play: Callable[[Operator], None]
    needs: str = ""
    shards: tuple[int, ...] = ()
    is_planned: bool = True
    keeps_keys: bool = True

    def shapes(self, kind: str) -> list[Shape]:
        """Return the shapes in which the scenario can run on a kind of server."""
        counts, needs = self.deployment.shard_counts, set(self.needs.split())
        if self.deployment is Cluster and kind == "redis6":  # its nodes cannot announce host names
            needs.add("ips")
        layouts = itertools.product(counts, (False, True), (False, True))
        shapes = [Shape(counts[0]), *(Shape(*each, is_advised=True) for each in layouts)]
        return [shape for shape in shapes if needs <= set(shape.words)]


def _common(name: str, deployment: type[Deployment]) -> dict[str, Scenario]:
    planned = partial(Scenario, deployment)
    fault = partial(planned, is_planned=False)
    return {
        f"{name}-freeze": fault(Operator.freeze),
        f"{name}-rejoin": fault(partial(Operator.kill, await_failover=True)),
        f"{name}-crash": fault(partial(Operator.kill, await_failover=False), keeps_keys=False),
        f"{name}-failback": planned(Operator.fail_over_and_back, "refuses"),
        f"{name}-rolling": planned(Operator.restart_all),
        f"{name}-new-addresses": planned(Operator.relocate_all, "advised"),
    }


def _removals(name: str, shards: tuple[int, ...]) -> dict[str, Scenario]:
    removal = partial(Scenario, Cluster, shards=shards)
    return {
        name: removal(partial(Operator.remove_shard, stop=False), "three-shards refuses"),
        f"{name}-stop": removal(partial(Operator.remove_shard, stop=True), "three-shards"),
    }


SCENARIOS = {
    **_common("cluster", Cluster),
    "cluster-grow": Scenario(Cluster, Operator.add_shard, "refuses"),
    "cluster-replace": Scenario(Cluster, Operator.replace_primary, "refuses"),
    "cluster-same-name": Scenario(Cluster, Operator.replace_under_same_name, "names refuses"),
    **_removals("cluster-remove", shards=(1, 2)),
    **_removals("cluster-remove-startup", shards=(0,)),
    **_common("sentinel", Sentinels),
    "sentinel-remove": Scenario(Sentinels, Operator.remove_primary_and_sentinel),
}
