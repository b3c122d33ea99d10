"""Half of the processes move to this package. Measure whether each side keeps its share of a contended lock."""

from __future__ import annotations

from typing import NamedTuple

from benchmarks import contest
from benchmarks.bench import Bench, Check, Row
from benchmarks.stats import Spread, ratios

TITLE = "2 processes of 1 task stay on another lock, 2 of 4 tasks move to this package"
TARGET = "each side keeps >= 0.7 of its holds"

REPLACEMENTS = {"aioredlock-py": "our Redisson", "redis-py": "our timed Lock"}
KEYS = 16  # independent samples in one run
JITTER = 0.5  # with fixed times, redis-py's fixed polling interval falls into step with the holds


class Holds(NamedTuple):
    """How often each side held the lock in one run, and how many holds overlapped."""

    stayed: int
    moved: int
    overlaps: int


def run(bench: Bench) -> Row:
    row = Row()
    seconds = 1.0 if bench.quick else 12.0
    for peer, ours in REPLACEMENTS.items():
        before, after = [], []
        for _ in range(bench.rounds(3)):
            before.append(one_run(bench, peer, peer, seconds))
            after.append(one_run(bench, peer, ours, seconds))
        stayed = ratios([run.stayed for run in after], [run.stayed for run in before])
        moved = ratios([run.moved for run in after], [run.moved for run in before])
        overlaps = Spread.of([sum(run.overlaps for run in after)])
        row.checks += [
            Check(f"{peer}: holds of those that stay", stayed, 0.7, at_least=True),
            Check(f"{peer}: holds of those that move", moved, 0.7, at_least=True),
            Check(f"{peer}: overlapping holds", overlaps, 0, unit=""),
        ]
    return row


def one_run(bench: Bench, stayers: str, movers: str, seconds: float) -> Holds:
    """Run two processes with each of these kinds of lock, on a new server."""
    traffic = {"key": "shared", "keys": KEYS, "jitter": JITTER, "seconds": seconds}
    wanted = [{**traffic, "kind": stayers, "tasks": 1}] * 2 + [{**traffic, "kind": movers, "tasks": 4}] * 2
    with bench.server("free") as server, contest.contenders(server.url, wanted) as group:
        contest.begin(group)
        contest.finish(group, seconds + 30)
    return Holds(len(contest.merged(group[:2])), len(contest.merged(group[2:])), contest.overlaps(group))
