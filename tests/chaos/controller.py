"""One run of one fault plan: start the processes, inject the faults, and call the checkers."""

from __future__ import annotations

import asyncio
import random
import shutil
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from contract.subjects import Subject

from chaos import checkers, claims
from chaos.clock import watch_loop
from chaos.faults import Injector
from chaos.fleet import RegisterProcess, Worker, finish
from chaos.plan import RATE, WORKERS, make_plan, with_migrations
from chaos.proxy import HOST, ChaosProxy
from chaos.records import FaultRecord, Hold, read_lines, read_logs
from chaos.register import RegisterClient
from chaos.releases import CURRENT, Version
from chaos.topologies import TOPOLOGIES

TASKS = 10  # of each worker
KEYS = 32
MIXED_CONTENTION = 14  # with earlier releases, each key is as contended as if so many workers shared all keys
START_TIMEOUT = 60.0  # seconds until each worker must have held a lock
KEYS_GONE_WITHIN = 5.0  # seconds after the last worker has exited; the longest TTL that extend() can produce
MIN_EFFECTIVE_SHARE = 0.75  # the share of the planned faults that must have had an effect


@dataclass
class Setup:
    """The settings of a run. Equal settings produce the same fault plan."""

    seed: int
    plan: str
    span: float  # seconds of faults
    server: str  # a kind of server from support.servers
    workers: int = WORKERS
    tasks: int = TASKS
    keys: int = KEYS
    only: str = ""  # if set, the only kind of fault to inject
    planted_bug: str = ""  # if set, the workers use this lock of planted_bugs.py
    topology: str = "single"
    versions: tuple[Version, ...] = (CURRENT,)

    @property
    def key_share(self) -> float:
        """The share of the keys that is used. A mixed run uses fewer, so that the versions often meet at one."""
        return self.workers / MIXED_CONTENTION if len(self.versions) > 1 else 1.0

    def version_of(self, worker: int) -> Version:
        """Give the first version two workers, one on asyncio and one on uvloop. The others get one each."""
        return self.versions[max(worker - 1, 0) % len(self.versions)]


def workers_for(versions: tuple[Version, ...]) -> int:
    """Return the number of processes that `Setup.version_of` needs.

    One process runs all proxies. With a pair of workers for each version, it gets too little of two cores to keep up
    with the reconnects of cluster clients, and a short outage then lasts until the end of the run.
    """
    return max(WORKERS, len(versions) + 1)


def subjects_of(version: Version) -> list[Subject]:
    return [subject for subject in claims.SUBJECTS if version.has(subject.export)]


@dataclass
class Verdict:
    """The result of a run."""

    faults: Counter[str]
    counts: dict[str, int]
    violations: list[str]
    holds: list[Hold] = field(repr=False, default_factory=list)
    family: dict[Version, list[claims.Claim]] = field(repr=False, default_factory=dict)


class Run:
    """The processes of a run, from `begin` to `end`."""

    def __init__(self, setup: Setup, directory: Path) -> None:
        self._setup = setup
        self._directory = directory
        self._workers: list[Worker] = []
        self._proxies: list[ChaosProxy] = []
        self._server = TOPOLOGIES[setup.topology](setup.server, directory, keep=setup.plan == "safe")
        self._register: RegisterProcess | None = None
        self.slow: list[FaultRecord] = []  # the delays of this process, which runs the proxies

    async def begin(self) -> None:
        setup = self._setup
        await self._server.start()
        self._register = RegisterProcess.start(self._directory)
        for index in range(setup.workers):
            proxy = ChaosProxy(HOST, *self._server.ports, records_releases=setup.plan == "unsafe")
            await proxy.start()
            self._proxies.append(proxy)
            version = setup.version_of(index)
            settings = {
                "plan": setup.plan,
                "seed": setup.seed,
                "route": self._server.route(proxy.ports),
                "tasks": setup.tasks,
                "keys": round(setup.keys * setup.key_share),
                "key_share": setup.key_share,
                "can_rescue": version.can_rescue,
                "register": self._register.path,
                "planted_bug": setup.planted_bug,
                "family": [] if setup.planted_bug else list(map(str, subjects_of(version))),
            }
            self._workers.append(Worker(index, self._directory, settings, version))

    async def inject_faults(self) -> tuple[list[FaultRecord], dict[str, Any], list[str]]:
        """Return the injected faults, the register's report, and any problems with processes or leftover keys."""
        assert self._register is not None
        setup = self._setup
        register = await RegisterClient.connect(self._register.path)
        await self._wait_for_workers(register)
        watching = asyncio.ensure_future(watch_loop(self._record_delay))
        rng = random.Random(setup.seed)
        injector = Injector(self._workers, self._proxies, self._server, register, rng)
        began = time.monotonic()
        tasks = []
        faults = make_plan(setup.seed, setup.plan, setup.span, setup.workers, setup.only)
        if setup.topology == "cluster" and not setup.only:
            faults = with_migrations(faults, setup.seed, setup.span)
        for fault in faults:
            await asyncio.sleep(max(0.0, began + fault.at - time.monotonic()))
            tasks.append(asyncio.ensure_future(injector.inject(fault)))
        await asyncio.gather(*tasks)
        await asyncio.sleep(max(0.0, began + setup.span - time.monotonic()))
        problems = await asyncio.to_thread(finish, self._workers)
        problems += await self._keys_left()
        watching.cancel()
        report = await register.ask("report")
        register.close()
        return injector.journal(), report, problems

    def resent_tokens(self) -> set[str]:
        """Return the tokens whose release was sent again over another connection, after a disconnect or redirect."""
        return {token for proxy in self._proxies for token, count in proxy.releases.items() if count > 1}

    def _record_delay(self, began: float, ended: float) -> None:
        self.slow.append(FaultRecord("slow", began, ended))

    async def _wait_for_workers(self, register: RegisterClient) -> None:
        """Wait until each worker has held a lock."""
        seen: set[str] = set()
        deadline = time.monotonic() + START_TIMEOUT
        while time.monotonic() < deadline:
            seen.update(hold["hold"].split("/")[0] for hold in await register.ask("inside"))
            if len(seen) == len(self._workers):
                return
            await asyncio.sleep(0.02)
        raise RuntimeError(f"only {sorted(seen)} have held a lock: " + self._worker_errors())

    def _worker_errors(self) -> str:
        return "".join(path.read_text()[-2000:] for path in sorted(self._directory.glob("*.err")))

    async def _keys_left(self) -> list[str]:
        """Check that all keys of locks are deleted or expire once the workers have exited."""
        killed = set().union(*(worker.killed for worker in self._workers))
        until = time.monotonic() + KEYS_GONE_WITHIN
        while keys := await self._server.keys_left(killed):
            if time.monotonic() > until:
                return [f"keys are left on the server: {keys}"]
            await asyncio.sleep(0.05)
        return []

    async def end(self) -> None:
        for worker in self._workers:
            worker.stop()
        if self._register is not None:
            self._register.stop()
        for proxy in self._proxies:
            await proxy.stop()
        await self._server.stop()


def check_all(
    setup: Setup, faults: checkers.FaultHistory, report: dict[str, Any], holds: list[Hold]
) -> list[str]:
    """Return the violations that the checkers of checkers.py find."""
    violations = checkers.check_register(report, faults)
    violations += checkers.check_stale_writes(report, holds)
    violations += checkers.check_overlaps(holds, faults)
    violations += checkers.check_loss_reports(holds, faults)
    if setup.plan == "safe":
        violations += checkers.check_early_losses(holds)
        violations += checkers.check_watchdog(holds, faults)
    wanted = round(MIN_EFFECTIVE_SHARE * RATE[setup.plan] * setup.span)
    violations += checkers.check_traffic(holds, setup.span, setup.workers, len(faults.journal), wanted)
    return violations


async def _run(setup: Setup, directory: Path) -> Verdict:
    run = Run(setup, directory)
    try:
        await run.begin()
        journal, report, problems = await run.inject_faults()
    finally:
        await run.end()
    holds, slow = read_logs(directory)
    history = checkers.FaultHistory(journal, holds, slow + run.slow, run.resent_tokens())
    violations = problems + check_all(setup, history, report, holds)
    family = claims.read_claims(read_lines(directory, "family-*.log"))
    violations += claims.check_claims(family, journal)
    counts = {
        "acquisitions": len(holds),
        "renewed": sum(hold.renewed for hold in holds),
        "blocked": sum(len(hold.blocked) for hold in holds),
        "kept the GIL": sum(len(hold.kept_gil) for hold in holds),
        "losses reported": sum(len(hold.loss_reports) for hold in holds),
        "writes accepted": report["counts"].get("accepted", 0),
        "writes refused": report["counts"].get("refused", 0) + report["counts"].get("late", 0),
        **Counter(sorted(claim.subject.kind for claim in family)),
    }
    faults = Counter(fault.kind for fault in journal)
    if faults["block"]:
        faults["block"] = min(faults["block"], counts["blocked"])  # a worker may ignore the request
    faults["keep_gil"] = min(faults["keep_gil"], counts["kept the GIL"])
    by_version: dict[Version, list[claims.Claim]] = {version: [] for version in setup.versions}
    for claim in family:
        by_version[setup.version_of(int(claim.hold.partition(".")[0]))].append(claim)
    return Verdict(+faults, counts, violations, holds, by_version)


def run_plan(setup: Setup, keep: Path | None = None) -> Verdict:
    """Run a plan and check the result. If there are violations, copy the logs to a folder in `keep`."""
    directory = Path(tempfile.mkdtemp(prefix="arl-chaos-"))
    try:
        verdict = asyncio.run(_run(setup, directory))
        if verdict.violations and keep is not None:
            target = keep / f"{setup.topology}-{setup.plan}-{setup.seed}"
            shutil.rmtree(target, ignore_errors=True)
            shutil.copytree(directory, target, ignore=shutil.ignore_patterns("register"))
        return verdict
    finally:
        shutil.rmtree(directory, ignore_errors=True)
