"""The CPU time of an asyncio lock behind a proxy that finds its client in a context variable."""

from __future__ import annotations

from benchmarks.bench import Bench, Check, Row
from benchmarks.stats import Spread, ratios

TITLE = "a client behind a proxy object"
TARGET = "CPU time <= that of redis-py's lock on a plain client"

CASES = {"one task": (1, 500), "50 tasks": (50, 20)}  # the number of tasks, and the acquisitions of each
KINDS = "ours behind a proxy", "ours", "redis-py"


def run(bench: Bench) -> Row:
    row, failed = Row(), 0
    with bench.server() as server:
        for case, (tasks, each) in CASES.items():
            arms = {kind: {"kind": kind, "tasks": tasks, "each": each, "shared": False} for kind in KINDS}
            found = bench.worker("crowd:rounds", url=server.url, rounds=bench.rounds(9), arms=arms)
            proxied, plain, redis_py = ([result["cpu"] for result in found[kind]] for kind in KINDS)
            row.checks.append(Check(f"{case}: CPU to redis-py", ratios(proxied, redis_py), 1.0))
            row.figures[f"{case}: CPU to a plain client"] = ratios(proxied, plain)
            failed += sum(result["failed"] for results in found.values() for result in results)
    row.checks.append(Check("tasks that failed", Spread.of([failed]), 0, unit=""))
    return row
