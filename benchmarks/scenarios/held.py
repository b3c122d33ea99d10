"""Ten thousand held locks: their memory, the cost of their renewal, and the delay for acquiring another lock."""

from __future__ import annotations

from benchmarks.bench import Bench, Check, Row
from benchmarks.stats import Spread

TITLE = "10,000 held locks"
TARGET = "<= 1,280 bytes each, by malloc's count; <= 4 us of CPU a renewal; the next lock waits 10 ms at most"

HELD = 10_000


def run(bench: Bench) -> Row:
    seconds = 1.5 if bench.quick else 5.0
    memory, costs, latencies, lost = [], [], [], 0
    for _ in range(bench.rounds(3)):
        with bench.server() as server:
            grown = bench.worker("memory:held", env={"PYTHONMALLOC": "malloc"}, url=server.url, count=HELD)
            cost = bench.worker("renewals:cost", url=server.url, count=HELD, seconds=seconds)
            latencies.append(
                bench.worker("renewals:acquire_latency", url=server.url, count=HELD, seconds=seconds)
            )
        memory.append(grown["bytes"] / HELD)
        costs.append(cost["cpu"] / cost["renewals"] * 1e6)
        lost += grown["lost"] + cost["lost"]
    row = Row()
    row.checks = [
        Check("memory each", Spread.of(memory), 1280, unit="B"),
        Check("CPU of a renewal", Spread.of(costs), 4, unit="us"),
        Check("longest wait for another lock", Spread.of(one["max"] for one in latencies), 10, unit="ms"),
        Check("locks lost", Spread.of([lost]), 0, unit=""),
    ]
    row.figures = {
        "another lock: ms": Spread.of(one["median"] for one in latencies),
        "the same with nothing held: ms": Spread.of(one["alone"] for one in latencies),
    }
    return row
