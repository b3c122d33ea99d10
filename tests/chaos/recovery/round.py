"""One scenario on new servers: prepare the clients, cause the fault, and examine each client."""

from __future__ import annotations

import random
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import ExitStack, closing
from dataclasses import replace
from multiprocessing.pool import ThreadPool
from pathlib import Path

import redis

from chaos.claims import check_claims, read_claims
from chaos.clock import now
from chaos.failover.jobs import GRACE
from chaos.failover.topologies import STEP_TIMEOUT, wait_for
from chaos.recovery.checks import check_queue, check_steadiness, check_usage, result_of
from chaos.recovery.clients import Settings, draw_profiles, tags_of
from chaos.recovery.names import Names
from chaos.recovery.remote import Client, ClientError
from chaos.recovery.report import Report, Verdict
from chaos.recovery.scenarios import Operator, Scenario
from chaos.recovery.sites import Site

# Seconds. A lease that has this much left when the servers are healthy can be renewed.
PROMISED_RECOVERY = 5.0
# On a cluster, the session of each former primary may be left over. A rolling restart has the most.
MAX_SPARE_CONNECTIONS = 3


class Round:
    """`stack` stops the clients, which write their logs to `folder`."""

    def __init__(
        self, stack: ExitStack, scenario: Scenario, site: Site, names: Names, seed: str, folder: Path
    ) -> None:
        self._stack, self._scenario, self._folder = stack, scenario, folder
        self._rng = random.Random(seed)
        self._shard = self._rng.choice(scenario.shards or range(site.shape.shards))
        self._affected_tags = tags_of(self._shard, site.shape.shards)
        self._deployment = scenario.deployment(site)
        # A client that has never connected cannot find the servers once its only startup node is removed.
        self._lasting_settings = self._deployment.settings(spare_for=self._shard)
        self._clients = [
            stack.enter_context(closing(Client(profile, self._deployment.tags, seed, folder, names)))
            for profile in draw_profiles(self._rng)
        ]
        self._created: dict[Client, Future] = {}
        self._work: dict[Client, Future] = {}
        self._first_locks: dict[Client, list[Future]] = defaultdict(list)
        self._held: dict[Client, list[str]] = defaultdict(list)
        self._waits: dict[Client, dict[str, Future]] = defaultdict(dict)

    def play(self) -> Report:
        self._prepare()
        self._note(f"the fault begins on the tags {self._affected_tags}")
        operator = Operator(self._deployment, self._shard, self._rng, self._start_late_clients)
        self._scenario.play(operator)
        self._deployment.wait_until_healthy()
        wait_for("every name leads to its server", self._deployment.site.is_dns_lagging)
        self._healthy_at, self._roles = now(), self._deployment.roles()
        self._note("the servers are healthy")
        # Of several startup addresses, only the first can have been removed.
        settings = replace(self._lasting_settings, addresses=self._lasting_settings.addresses[-1:])
        self._rival = self._stack.enter_context(settings.new_client(redis))
        with ThreadPool(len(self._clients)) as threads:
            report = Report(threads.map(self._examine, self._clients))
        self._note("the clients have been examined")
        for protected in False, True:
            overlaps = self._overlaps(protected)
            report.overlaps[protected] = len(overlaps)
            if protected:
                report.failures += [f"a protected lock had too many holders: {each}" for each in overlaps]
        report.failures += self._early_locks(operator.down_until)
        return report

    def _with_habit(self, *habits: str) -> list[Client]:
        return [client for client in self._clients if client.profile.habit in habits]

    def _note(self, event: str) -> None:
        with (self._folder / "servers.log").open("a") as log:
            print(time.strftime("%X"), f"({now():.1f})", event, self._deployment.roles(), file=log)

    # ---- before and during the fault ----

    def _prepare(self) -> None:
        if self._rng.random() < 0.5:  # otherwise clients may not know the replica that takes over
            self._deployment.wait_until_listed()
        used = self._with_habit("busy", "holding", "idle")
        self._create(used, self._deployment.settings())
        self._create(self._with_habit("unused"), self._lasting_settings)
        for client, call in [(client, client.call("lock_everywhere")) for client in used]:
            result_of(call, f"{client.profile} did not lock before the fault", STEP_TIMEOUT)
        for client in self._with_habit("unused"):
            result_of(self._created[client], f"{client.profile} was not created")
        for busy, holding in zip(self._with_habit("busy"), self._with_habit("holding"), strict=True):
            self._work[busy] = busy.call("keep_busy")
            for tag in self._affected_tags:
                self._start_long_hold(*self._rng.sample([busy, holding], 2), tag)
        self._deployment.wait_until_replicated(self._shard)

    def _create(self, clients: list[Client], settings: Settings) -> None:
        for client in clients:
            self._created[client] = client.call("create_client", settings)

    def _start_long_hold(self, holder: Client, waiter: Client, tag: str) -> None:
        subject = self._rng.choice([each for each in holder.profile.subjects if not each.is_decorator])
        name = f"{tag}long-{subject.kind}-{holder.profile}"
        result_of(holder.call("hold", subject, name), f"{name} was not acquired before the fault")
        self._held[holder].append(name)
        rival = replace(subject.rivals[0], threaded=subject.threaded) if subject.side else subject
        self._waits[waiter][name] = waiter.call("wait", rival, name)

    def _start_late_clients(self) -> None:
        self._create(late := self._with_habit("late"), self._lasting_settings)
        self._work |= {client: client.call("keep_busy") for client in late}
        for client in self._with_habit("busy", "late"):
            if client.profile.protected and not self._scenario.keeps_keys:
                self._first_locks[client] = [client.call("lock_once", tag) for tag in self._affected_tags]

    # ---- afterwards ----

    def _examine(self, client: Client) -> Verdict:
        verdict = Verdict(client.profile)
        try:
            self._check(client, verdict)
        except ClientError as error:
            verdict.diagnosis.append(str(error))
        if verdict.diagnosis:
            try:
                verdict.diagnosis += result_of(client.call("describe"), "did not describe its state")
            except ClientError as error:
                verdict.diagnosis.append(f"{error}; its exit code is {client.exit_code}")
        return verdict

    def _check(self, client: Client, verdict: Verdict) -> None:
        releases = {name: client.call("release", name, self._healthy_at) for name in self._held[client]}
        result_of(self._created[client], "could not create its client")
        if client.profile.habit == "holding":  # another lock could repair what its holders and waiters cannot
            self._check_long_holds(client, releases, verdict)
            self._check_locks(client)
        else:
            verdict.seconds = self._check_locks(client) - self._healthy_at
            self._check_long_holds(client, releases, verdict)
        for call in self._first_locks[client]:
            result_of(call, "did not get a free lock that it requested during the crash")
        if client in self._work:
            client.call("rest")
            result_of(self._work[client], "did not finish an attempt that has a timeout")
        check_steadiness(client)
        max_spare = 0 if self._deployment.service else MAX_SPARE_CONNECTIONS
        verdict.had_spare_connection = check_usage(client, self._roles, max_spare)

    def _check_locks(self, client: Client) -> float:
        """Check the locks and the queue. Return when the client had locked on every shard."""
        locked_at = result_of(client.call("lock_everywhere"), "did not lock on every shard")
        if client.profile.channels and self._deployment.has_queue:
            for tag in self._deployment.tags:
                check_queue(client, self._rival, tag)
        return locked_at

    def _check_long_holds(self, client: Client, releases: dict[str, Future], verdict: Verdict) -> None:
        for name, call in releases.items():
            lost = result_of(call, f"neither released nor lost {name}")
            verdict.holds["lost" if lost else "kept"] += 1
            if lost and self._was_renewable(client, left := max(lost) - self._healthy_at):
                verdict.diagnosis.append(f"lost {name}, with {left:.1f} s left when the servers were healthy")
        for name, call in self._waits[client].items():
            result_of(call, f"did not get {name}")

    def _was_renewable(self, client: Client, seconds_left: float) -> bool:
        """A protected lock may be lost whenever its slot moves or its replica is missing."""
        if client.profile.protected or not self._scenario.keeps_keys:
            return False
        return self._scenario.is_planned or seconds_left > PROMISED_RECOVERY

    def _early_locks(self, down_until: float) -> Iterator[str]:
        """Describe protected locks within the grace period after a crash. Whether they overlap depends on timing."""
        for client, calls in self._first_locks.items():
            delays = [call.result() - down_until for call in calls if call.done() and not call.exception()]
            if delays and min(delays) < GRACE:
                yield f"{client.profile} locked {min(delays):.1f} s after the restart, within the grace period"

    def _overlaps(self, protected: bool) -> list[str]:
        lines = []
        for client in self._clients:
            if client.profile.protected == protected:  # a stuck client may be writing its last line
                lines += (self._folder / f"{client.profile}.claims").read_text().split("\n")[:-1]
        return check_claims(read_claims(lines), [])
