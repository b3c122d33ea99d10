"""The synchronous locks under several loads and on each kind of deployment, compared with redis-py's lock."""

from __future__ import annotations

from dataclasses import dataclass

from benchmarks import deployments
from benchmarks.bench import Bench, Check, Row
from benchmarks.stats import Spread, ratios
from benchmarks.table import number

TITLE = "synchronous locks: loads, deployments and lock types"
TARGET = "the time per block, relative to redis-py's lock; nothing is pinned"


@dataclass(frozen=True)
class Case:
    """A line of the table. `sync_blocks` defines the loads and the locks."""

    target: float | None  # None: only for comparison
    load: str = "alone"
    lock: str = "timed"
    deployment: str = "single"
    worker: str = "sync_blocks"


CASES = {
    "one thread": Case(0.55),
    "one thread, no timeout": Case(0.55, lock="renewed"),
    "2 ms between blocks": Case(0.75, load="sparse"),
    "8 threads, own keys": Case(0.4, load="own8"),
    "32 threads, own keys": Case(0.4, load="own32"),
    "8 threads, one key, sleep=0.001": Case(None, load="shared8", lock="polling"),
    "one busy thread": Case(1, load="busy1"),
    "three busy threads": Case(1, load="busy3"),
    "TLS": Case(0.95, deployment="tls"),
    "Sentinel": Case(0.7, deployment="sentinel"),
    "cluster": Case(0.7, deployment="cluster"),
    "@locked": Case(0.7, lock="locked"),
    "RLock": Case(0.9, lock="RLock"),
    "Semaphore of 4": Case(1.2, lock="Semaphore"),
    "the first lock of a process": Case(None, load="first"),
    "gevent, one greenlet": Case(None, worker="sync_greenlets"),
    "gevent, 8 greenlets, own keys": Case(None, load="own8", worker="sync_greenlets"),
}
COLUMNS = {"wall": ("us", 1e6), "cpu": ("us of CPU", 1e6), "switches": ("context switches", 1)}


def _measure(bench: Bench, case: Case) -> dict[str, dict[str, list[float]]]:
    """Return the values of all rounds, by column and library."""
    with deployments.BY_NAME[case.deployment]() as url:
        costs = bench.worker(
            f"{case.worker}:measure",
            "free",
            url=url,
            deployment=case.deployment,
            lock=case.lock,
            load=case.load,
            rounds=bench.rounds(11),
            seconds=0.05 if bench.quick else 0.2,
        )
    return {
        column: {library: [cost[column] for cost in costs[library]] for library in costs}
        for column in COLUMNS
    }


def run(bench: Bench) -> Row:
    row = Row(table=[("per block: ours / redis-py", *(unit for unit, _ in COLUMNS.values()))])
    failures = []
    for name, case in CASES.items():
        try:
            found = _measure(bench, case)
        except deployments.UnavailableError as error:
            failures.append(f"{name}: {error}")
            continue
        measured = ratios(found["wall"]["ours"], found["wall"]["redis-py"])
        row.checks.append(Check(name, measured, case.target or 1, judged=case.target is not None))
        cells = (
            " / ".join(number(Spread.of(values).median * factor) for values in found[column].values())
            for column, (_, factor) in COLUMNS.items()
        )
        row.table.append((name, *cells))
    row.checks += [Check(f"failed to run: {failure}", Spread.of([1]), 0, unit="") for failure in failures]
    return row
