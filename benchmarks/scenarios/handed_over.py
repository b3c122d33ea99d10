"""Four processes contend for one key. Measure how long it is free while a process waits, and draw one second."""

from __future__ import annotations

import statistics
from dataclasses import dataclass
from typing import Any

from benchmarks import contest, timeline
from benchmarks.bench import ROOT, Bench, Check, Row
from benchmarks.stats import Spread, ratios

TITLE = "4 processes on one key, each holds it for 30 ms and sleeps for 60 ms"
TARGET = (
    "p99 <= 8 ms; to python-redis-lock: p50 <= 0.45 x, held >= 0.98 x; "
    "without pollers p99 <= 1 x, held >= 0.99 x"
)

SECONDS = 6.0
PICTURE = ROOT / "docs" / "_static" / "handed-over.svg"
FREE_P50, FREE_P99 = "idle with waiters, p50 ms", "idle with waiters, p99 ms"
HELD, WAIT, JAIN, OVERLAPS = "share of time held", "wait, p99 ms", "Jain's index", "overlapping holds"
LONG_TTL = "60 s TTL"
ARMS: dict[str, dict[str, Any]] = {
    "redis-py's Lock": {"kind": "redis-py"},
    "python-redis-lock": {"kind": "python-redis-lock"},
    "aioredlock_c": {"kind": "ours"},
    "without pollers": {"kind": "ours", "yield_to_pollers": False},
    # The queue grants at most 10 s, so this receiver extends the key before its block begins.
    LONG_TTL: {"kind": "ours", "yield_to_pollers": False, "lease": 60},
}
DRAWN = ("redis-py's Lock", "aioredlock_c")


@dataclass(frozen=True)
class Run:
    """The processes of one run, which all use the same kind of lock."""

    group: list[contest.Contender]
    start: float
    seconds: float

    def figures(self) -> dict[str, float]:
        free = statistics.quantiles(contest.gaps(self.group), n=100)
        waits = [entered - asked for entered, _, asked, _ in contest.merged(self.group)]
        return {
            FREE_P50: free[49] * 1000,
            FREE_P99: free[98] * 1000,
            HELD: contest.share_held(self.group, self.start, self.seconds),
            WAIT: statistics.quantiles(waits, n=100)[98] * 1000,
            "longest wait to the mean": max(waits) / statistics.mean(waits),
            JAIN: contest.fairness(self.group),
            OVERLAPS: contest.overlaps(self.group),
        }


def run(bench: Bench) -> Row:
    row = Row()
    seconds = 1.0 if bench.quick else SECONDS
    found: dict[str, list[dict[str, float]]] = {name: [] for name in ARMS}
    shown: dict[str, timeline.Lanes] = {}
    with bench.server("free") as server:
        for _ in range(bench.rounds(5)):
            for name in ARMS:
                made = one_run(server.url, name, 4, seconds)
                found[name].append(made.figures())
                if name in DRAWN:
                    middle = made.start + seconds / 2
                    shown[name] = [timeline.cut(member.log, middle) for member in made.group]
    row.checks = [
        Check("idle with waiters, p99", values(found, "aioredlock_c", FREE_P99), 8.0, unit="ms"),
        *compared(found, "aioredlock_c", {FREE_P50: 0.45, HELD: 0.98}),
        *compared(found, "without pollers", {FREE_P50: 0.45, FREE_P99: 1.0, HELD: 0.99, WAIT: 1.1}),
        cost_of_extending(found),
        Check(JAIN, values(found, "aioredlock_c", JAIN), 0.99, unit="", at_least=True),
        Check(OVERLAPS, values(found, "aioredlock_c", OVERLAPS), 0, unit=""),
    ]
    row.figures = figures(found)
    if not bench.quick:
        timeline.draw(shown, PICTURE)
    return row


def one_run(url: str, name: str, processes: int, seconds: float) -> Run:
    """Let the processes contend for one key, with the lock `ARMS[name]`."""
    wanted: list[dict[str, Any]] = [
        {**ARMS[name], "tasks": 1, "seconds": seconds, "key": f"{name}{processes}"}
    ] * processes
    with contest.contenders(url, wanted) as group:
        start = contest.begin(group)
        contest.finish(group, seconds + 30)
    return Run(group, start, seconds)


def values(found: dict[str, list[dict[str, float]]], name: str, what: str) -> Spread:
    return Spread.of(run[what] for run in found[name])


def compared(found: dict[str, list[dict[str, float]]], name: str, targets: dict[str, float]) -> list[Check]:
    """Return one lock's figures as ratios to those of python-redis-lock in the same round."""
    theirs = found["python-redis-lock"]
    return [
        Check(
            f"{name}: {what}",
            ratios([run[what] for run in found[name]], [run[what] for run in theirs]),
            target,
            at_least=what == HELD,
        )
        for what, target in targets.items()
    ]


def cost_of_extending(found: dict[str, list[dict[str, float]]]) -> Check:
    """Compare the median hand-over with a TTL of 60 s, which takes another round trip, to that with a TTL of 10 s."""
    extended, granted = ([run[FREE_P50] for run in found[name]] for name in (LONG_TTL, "without pollers"))
    return Check("without pollers: p50 with a 60 s TTL to 10 s", ratios(extended, granted), 1, judged=False)


def figures(found: dict[str, list[dict[str, float]]]) -> dict[str, Spread]:
    return {f"{name}: {what}": values(found, name, what) for name, runs in found.items() for what in runs[0]}
