"""One failover, which protected and unprotected locks go through side by side.

For each lock, a holder is cut off from the new primary, and a contender follows the failover. The unprotected holder
cannot find out, so the scenario waits for the overlap instead of depending on timing.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path

from support import tls
from support.clusters import call

import aioredlock_c.sync
from chaos.clock import now
from chaos.failover.gate import EVERYBODY, replica_at
from chaos.failover.history import Worker, overlaps
from chaos.failover.jobs import GRACE, ISOLATED_USER, OPPOSITE_SIDE, PRIMITIVES, Job
from chaos.failover.topologies import (
    FAST_DETECTION_MS,
    HASH_TAG,
    SLOW_DETECTION_MS,
    ClusterTopology,
    ScenarioError,
    SentinelTopology,
    Topology,
    wait_for,
)
from chaos.releases import Version

SHORT_LEASE, LONG_LEASE, TURN = GRACE, 3600.0, 0.5  # seconds
SHARED_TURNS = 2
UNPROTECTED_RELEASE = "6e18bed"  # it has no protect_locks()


@dataclass(frozen=True)
class Scenario:
    """Either the primary crashes and a replica without the locks is promoted, or it is cut off with the holders."""

    topology: type[Topology]
    crash: bool


SCENARIOS = {
    "sentinel-partition": Scenario(SentinelTopology, crash=False),
    "sentinel-crash": Scenario(SentinelTopology, crash=True),
    "cluster-crash": Scenario(ClusterTopology, crash=True),
}


@dataclass(frozen=True)
class Contest:
    """Two processes that want one lock. The contender is always `Run.contender`."""

    group: str
    key: str
    rival: Worker
    expects_overlap: bool


class Run:
    """A scenario on one kind of server. `stack` stops its processes; their logs remain in `folder`."""

    def __init__(
        self,
        stack: ExitStack,
        scenario: Scenario,
        kind: str,
        use_tls: bool,
        folder: Path,
        earlier: list[Version],
    ) -> None:
        context, authority = tls.authority(folder)
        self.scenario, self.authority = scenario, str(authority) if use_tls else None
        self.topology = scenario.topology(stack, kind, context)
        for index, server in enumerate(self.topology.servers):
            stack.callback(shutil.copy, server.directory / "log", folder / f"server-{index}.log")
        self.local_gate = self.topology.new_gate(self.topology.primary.server.port)  # survives the partition
        self.holder = stack.enter_context(closing(Worker(folder / "holder.log")))
        self.contender = stack.enter_context(closing(Worker(folder / "contender.log")))
        self.earlier = [
            stack.enter_context(closing(Worker(folder / f"{each}.log", each))) for each in earlier
        ]
        self.protectable = [self.holder]
        self.protectable += [each for each in self.earlier if each.version.commit != UNPROTECTED_RELEASE]
        self.contests: list[Contest] = []

    def play(self) -> None:
        """Run the scenario. Raise ScenarioError if the result is not the expected one."""
        self._share_locks("before")
        taking_turns = self._start_turns()
        self._start_isolated_holders()
        continuing = [each for each in self.contests if not each.group.endswith("before")]

        promoted = self._fail_over()
        granted = self._check_grace_period(promoted)
        self._wait(
            "the contender holds each lock on the new primary",
            lambda: [each.key for each in continuing if not self.contender.held_after(each.key, granted)],
        )
        self._wait(
            "the other process has its turns again",
            lambda: [each.key for each in taking_turns if not each.rival.held_after(each.key, granted)],
        )
        self._wait(
            "each unprotected lock has two holders",
            lambda: [each.key for each in self.contests if each.expects_overlap and not self.overlaps(each)],
        )
        self._share_locks("after")

    def overlaps(self, contest: Contest) -> list[float]:
        return overlaps(contest.key, contest.rival, self.contender)

    def _wait(self, event: str, missing: Callable[[], object]) -> None:
        def missing_while_alive() -> object:
            for worker in self.holder, self.contender, *self.earlier:
                if worker.process.poll() is not None:
                    raise ScenarioError(f"a worker has exited:\n{worker.log.read_text()[-2000:]}")
            return missing()

        wait_for(event, missing_while_alive)

    def _jobs(self, group: str, rival: Worker, protected: bool, forms=("asyncio", "sync")) -> list[Job]:
        """Return a job for each primitive and form that `rival` has and, if asked for, can protect."""
        client = self.topology.name, self.topology.ports, self.authority
        return [
            Job(f"{HASH_TAG}{group}/{name}/{form}", name, form, protected, SHORT_LEASE, *client)
            for name in PRIMITIVES
            if rival.version.has(name.split()[0]) and not (protected and name in OPPOSITE_SIDE)
            for form in forms
            if form != "sync" or hasattr(aioredlock_c.sync, name.split()[0])
        ]

    def _contend(self, job: Job, protected: bool) -> None:
        """Let the contender compete with the holder of `job`."""
        if job.primitive in OPPOSITE_SIDE:
            job, protected = replace(job, primitive=OPPOSITE_SIDE[job.primitive]), False
        self.contender.start(replace(job, protected=protected))

    def _share_locks(self, when: str) -> None:
        """While the primary does not change, a protected and an unprotected process exclude each other."""
        turns = []
        for rival in self.earlier or [self.holder]:
            group = f"turns with {rival.version}, {when}"
            for job in self._jobs(group, rival, protected=False):
                turns.append((rival, job := replace(job, hold=TURN, turns=SHARED_TURNS)))
                self.contests.append(Contest(group, job.key, rival, expects_overlap=False))
                self._contend(job, protected=True)
        # Otherwise the rival would have all its turns during the first grace period.
        self._wait(
            "locks are granted", lambda: [job.key for _, job in turns if not self.contender.holds(job.key)]
        )
        for rival, job in turns:
            rival.start(job)
        self._wait(
            "both processes have had their turns",
            lambda: [
                job.key
                for rival, job in turns
                for each in (rival, self.contender)
                if len(each.holds(job.key)) < SHARED_TURNS
            ],
        )

    def _start_turns(self) -> list[Contest]:
        """Let two processes that both follow the failover pass locks to each other."""
        contests = []
        for rival in self.protectable:
            group = f"protected, taking turns with {rival.version}"
            for job in self._jobs(group, rival, protected=True):
                contests.append(Contest(group, job.key, rival, expects_overlap=False))
                for worker in rival, self.contender:
                    worker.start(replace(job, hold=TURN))
        self.contests += contests
        return contests

    def _start_isolated_holders(self) -> None:
        if self.scenario.crash:
            self.topology.primary.gate.drop(replica_at(self.topology.successor.gate.port))
            lease, route = LONG_LEASE, {"isolated": True}
        else:  # the replicated keys must expire on the new primary
            lease, route = SHORT_LEASE, {"topology": "direct", "ports": [self.local_gate.port]}
        # The name, the holder, and whether the holder and the contender are protected.
        groups = [("protected", self.holder, True, True), ("unprotected", self.holder, False, False)]
        for each in self.earlier:
            protected = each in self.protectable
            groups.append(
                (f"{'' if protected else 'un'}protected, held by {each.version}", each, protected, True)
            )
        contending = []
        for group, holder, protects_holder, protects_contender in groups:
            for job in self._jobs(group, holder, protects_holder, ("asyncio", "sync", "blocked")):
                self.contests.append(Contest(group, job.key, holder, expects_overlap=not protects_holder))
                holder.start(replace(job, lease=lease, **route))
                if job.form == "blocked":  # each has its own client; avoid a burst of connections
                    self._wait(f"{job.key} is held", lambda job=job, holder=holder: not holder.holds(job.key))
                form = "asyncio" if job.form == "blocked" else job.form
                contending.append((replace(job, form=form), protects_contender))
        self._wait(
            "all locks are held",
            lambda: [each.key for each in self.contests if not each.rival.holds(each.key)],
        )
        for job, protected in contending:
            self._contend(job, protected)

    def _fail_over(self) -> float:
        """Cause the fault and wait for the failover. Return a time shortly before the promotion."""
        primary, successor, follower = self.topology.primary, self.topology.successor, self.topology.follower
        still_replica = now()
        for member in successor, follower:
            member.gate.drop(ISOLATED_USER.encode())
        if self.scenario.crash:
            primary.server.process.kill()
        else:
            primary.gate.drop(EVERYBODY)

        def is_replica() -> bool:
            nonlocal still_replica
            asked = now()
            if call(successor.server, "ROLE")[0] == "master":
                return False
            still_replica = asked
            return True

        self.topology.set_detection(FAST_DETECTION_MS)
        self._wait("the successor is promoted", is_replica)
        self._wait("it has a replica", lambda: "state=online" not in call(successor.server, "INFO"))
        return still_replica

    def _check_grace_period(self, promoted: float) -> float:
        """Acquire a new lock, which only the new primary can grant. Return when that happened."""
        job = self._jobs("new", self.contender, protected=True)[0]
        self.contender.start(job)
        self._wait("the new primary grants a lock", lambda: not self.contender.holds(job.key))
        self.topology.set_detection(SLOW_DETECTION_MS)
        granted, _ = self.contender.holds(job.key)[0]
        if granted < promoted + GRACE:
            raise ScenarioError(f"a lock was granted {granted - promoted:.1f} s after the promotion")
        return granted
