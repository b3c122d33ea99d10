"""`python -m benchmarks.compare CLONE` compares this clone with another built clone, in interleaved rounds.

Both use this clone's interpreter and client libraries. It prints each cost here as a ratio to the cost there, with the
median and the quartiles of the rounds. Below 1, this clone is better.
"""

from __future__ import annotations

import itertools
import os
import statistics
import sys
import time
from pathlib import Path
from typing import Any

from benchmarks import BUILD, contest
from benchmarks.bench import ROOT, Bench
from benchmarks.stats import Spread, ratios
from benchmarks.table import spread

SECONDS = 120.0  # no round begins later than this
LOCKS = 2000  # held at once, to measure their memory

CROWDS: dict[str, dict[str, Any]] = {
    "one task": {"tasks": 1, "each": 2000, "shared": False},
    "50 tasks": {"tasks": 50, "each": 200, "shared": False, "jobs": 3},
    "1,000 tasks": {"tasks": 1000, "each": 10, "shared": False, "jobs": 3},
    "one key, 20 tasks": {"tasks": 20, "each": 200, "shared": True, "jobs": 3},
}


def one_round(bench: Bench, number: int) -> dict[str, float]:
    """Measure each cost with the build that the environment names."""
    found = {}
    with bench.server() as server:
        arms = {name: {"kind": "ours", **crowd} for name, crowd in CROWDS.items()}
        for name, results in bench.worker("crowd:rounds", url=server.url, rounds=1, arms=arms).items():
            found[name] = results[0]["wall"]
            found[f"{name}: CPU"] = results[0]["cpu"]  # other processes disturb this less
        if number < 2:  # memory use hardly varies
            grown = bench.worker("memory:held", env={"PYTHONMALLOC": "malloc"}, url=server.url, count=LOCKS)
            found["memory of a held lock"] = grown["bytes"] / LOCKS
    with bench.server("free") as server:
        # Short holds and no gaps for polling clients give more hand-overs per second.
        one = {"kind": "ours", "tasks": 1, "seconds": 2.0, "hold": 0.002, "pause": 0.002, "key": "handed"}
        with contest.contenders(server.url, [{**one, "yield_to_pollers": False}] * 4) as group:
            contest.begin(group)
            contest.finish(group, 20)
        found["hand-over between processes"] = statistics.median(contest.gaps(group))
    return found


def main() -> int:
    builds = {"here": ROOT, "there": Path(sys.argv[1]).resolve()}
    found: dict[str, dict[str, list[float]]] = {name: {} for name in builds}
    end = time.monotonic() + SECONDS
    for number in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count()):
        for name in list(builds) if number % 2 else reversed(builds):
            os.environ[BUILD] = str(builds[name])
            for what, value in one_round(Bench(), number).items():
                found[name].setdefault(what, []).append(value)
    for what, values in found["here"].items():
        there = found["there"][what]
        print(f"{what:<30} {spread(ratios(values, there)):<24} {Spread.of(values).median:.3g}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
