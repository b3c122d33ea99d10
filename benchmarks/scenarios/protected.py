"""The cost of `protect_locks()`, on a primary with one replica.

If AIOREDLOCK_BASELINE names another built clone, the cost without the call is compared with that clone's.
"""

from __future__ import annotations

import os
from pathlib import Path

from benchmarks import footprint
from benchmarks.bench import ROOT, Bench, Check, Row
from benchmarks.stats import Spread, ratios

TITLE = "protect_locks()"
TARGET = "with replicas=1: 50 tasks <= 1.4 x our unprotected time; one task <= redis-py's unprotected lock"

# The number of tasks, and the pairs of each task with our lock and with redis-py's.
CASES = {"one task": (1, 500, 200), "50 tasks": (50, 100, 4)}
# replicas=1 is last, so it runs first, and waits for the replica and the grace period before anything is timed.
LOCKS: dict[str, dict[str, object]] = {
    "redis-py": {"kind": "redis-py"},
    "unprotected": {"kind": "ours"},
    "replicas=0": {"kind": "ours", "replicas": 0},
    "replicas=1": {"kind": "ours", "replicas": 1},
}
MAX_RATIOS_TO_BASELINE = {"bytes sent": 1.0, "instructions": 1.01}


def run(bench: Bench) -> Row:
    arms = {
        f"{case}, {lock}": options
        | {"tasks": tasks, "each": theirs if lock == "redis-py" else ours, "shared": False}
        for case, (tasks, ours, theirs) in CASES.items()
        for lock, options in LOCKS.items()
    }
    with bench.server() as primary, bench.server("free") as replica:
        primary.admin().config_set("repl-diskless-sync", "no")
        replica.admin().slaveof(primary.host, primary.port)
        found = bench.worker("crowd:rounds", timeout=300, url=primary.url, rounds=bench.rounds(11), arms=arms)
    walls = {name: [result["wall"] for result in results] for name, results in found.items()}

    row = Row()
    for case, other, target in ("50 tasks", "unprotected", 1.4), ("one task", "redis-py", 1.0):
        measured = ratios(walls[f"{case}, replicas=1"], walls[f"{case}, {other}"])
        row.checks.append(Check(f"{case}, replicas=1: to {other}", measured, target))
    failed = sum(result["failed"] for results in found.values() for result in results)
    row.checks.append(Check("tasks that failed", Spread.of([failed]), 0, unit=""))
    for case in CASES:
        for lock in "replicas=0", "replicas=1":
            row.figures[f"{case}, {lock}: to unprotected"] = ratios(
                walls[f"{case}, {lock}"], walls[f"{case}, unprotected"]
            )
    for name, values in walls.items():
        row.figures[f"{name}: us each"] = Spread.of(value * 1e6 for value in values)

    here = {} if bench.quick else footprint.per_pair(ROOT)
    for name, count in here.items():
        row.figures[f"unprotected pair: {name}"] = Spread.of([count])
    if here and (baseline := os.environ.get("AIOREDLOCK_BASELINE")):
        if not list(Path(baseline).glob("aioredlock_c/_core*.so")):
            raise RuntimeError(
                f"AIOREDLOCK_BASELINE: {baseline} is not a built clone; run `make build` there"
            )
        for name, count in footprint.per_pair(Path(baseline).resolve()).items():
            row.figures[f"baseline's pair: {name}"] = Spread.of([count])
            measured = ratios([here[name]], [count])
            row.checks.append(
                Check(f"unprotected {name}: to the baseline", measured, MAX_RATIOS_TO_BASELINE[name])
            )
    return row
