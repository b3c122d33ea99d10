"""The throughput of one process: 1, 50 and 1,000 tasks with their own keys, and 20 tasks with the same key."""

from __future__ import annotations

from typing import Any

from benchmarks.bench import Bench, Check, Row
from benchmarks.floors import Pair, blocking
from benchmarks.server import pinned
from benchmarks.stats import Spread, ratios

TITLE = "tasks of one process"
TARGET = (
    "one <= 1.5 x blocking C; 50 keys >= 0.85 x blocking C that writes 50 at once; one key >= 300 x redis-py"
)

# The number of tasks, the acquisitions of each, whether they share a key, and the acquisitions with redis-py's lock.
CASES: dict[str, tuple[int, int, bool, int]] = {
    "one task": (1, 1000, False, 500),
    "50 tasks": (50, 100, False, 8),
    "1,000 tasks": (1000, 10, False, 0),  # more tasks than redis-py's pool has connections
    "one key, 20 tasks": (20, 10, True, 10),
}


def run(bench: Bench) -> Row:
    arms: dict[str, Any] = {}
    for name, (tasks, each, shared, theirs) in CASES.items():
        arms[name] = {"kind": "ours", "tasks": tasks, "each": each, "shared": shared, "jobs": 3}
        if theirs:
            arms[f"{name}: redis-py"] = {**arms[name], "kind": "redis-py", "each": theirs, "jobs": 1}
    floors: dict[int, list[float]] = {1: [], 50: []}  # by how many keys are written at once
    with bench.server() as server:
        found = bench.worker("crowd:rounds", url=server.url, rounds=bench.rounds(9), arms=arms)
        for _ in range(bench.rounds(9)):
            for depth, seconds in floors.items():
                count = 1000 * depth
                with pinned(bench.placements["two"].client):
                    wall, _ = blocking.run(
                        blocking.build(), Pair.of_product("floor"), server.port, count, depth=depth
                    )
                seconds.append(wall / count)
    walls = {name: [result["wall"] for result in results] for name, results in found.items()}
    row = Row()
    row.checks = [
        Check("one task: to blocking C", ratios(walls["one task"], floors[1]), 1.5),
        Check(
            "50 tasks: pairs/s to blocking C's", ratios(floors[50], walls["50 tasks"]), 0.85, at_least=True
        ),
        Check(
            "one key: to redis-py's pairs/s",
            ratios(walls["one key, 20 tasks: redis-py"], walls["one key, 20 tasks"]),
            300,
            at_least=True,
        ),
        Check(
            "tasks that failed",
            Spread.of([sum(result["failed"] for name in CASES for result in found[name])]),
            0,
            unit="",
        ),
    ]
    for name in CASES:
        if theirs_walls := walls.get(f"{name}: redis-py"):
            row.figures[f"{name}: to redis-py"] = ratios(walls[name], theirs_walls)
    walls |= {f"blocking C, {depth} at once": seconds for depth, seconds in floors.items()}
    for name, values in walls.items():
        row.figures[f"{name}: us each"] = Spread.of(value * 1e6 for value in values)
    return row
