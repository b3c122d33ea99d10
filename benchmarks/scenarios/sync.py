"""The synchronous lock without contention, compared with redis-py's in interleaved rounds."""

from __future__ import annotations

from benchmarks.bench import Bench, Check, Row
from benchmarks.stats import Spread, ratios

TITLE = "the synchronous lock, uncontended"
TARGET = "`with Lock(...)` <= 1 x redis-py's time; locked() <= 1.3 x"

MAX_RATIOS = {"with": 1.0, "with, timeout=60": 1.0, "locked()": 1.3}


def run(bench: Bench) -> Row:
    row = Row()
    # Pinning puts the caller and the I/O thread on one core, which changes the cost of waking a thread.
    for placement in "two", "free":
        with bench.server(placement) as server:
            seconds = bench.worker(
                "sync_calls:measure", placement, url=server.url, rounds=bench.rounds(21), count=300
            )
        for case, target in MAX_RATIOS.items():
            label, times = f"{case}, {bench.placements[placement].name}", seconds[case]
            row.checks.append(
                Check(f"{label}: to redis-py", ratios(times["ours"], times["redis-py"]), target)
            )
            for library, values in times.items():
                row.figures[f"{label}, {library}: us each"] = Spread.of(value * 1e6 for value in values)
    return row
