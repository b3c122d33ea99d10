"""The cost of a semaphore at several limits, compared with a plain one on a sorted set."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

from benchmarks.bench import Bench, Check, Row
from benchmarks.stats import Spread

TITLE = "a semaphore of 50, 500 and 5,000 permits"
TARGET = "costs that do not grow with the limit"

PROCESSES = 4
HOLD_SECONDS = {50: 0.1, 500: 0.5, 5000: 5.0}  # by limit; at most 1,000 acquisitions per second
FIGURES = {
    "last": ("round trips for the last free permit", 4, ""),
    "refusal": ("round trips to refuse when full", 2, ""),
    "memory": ("memory per waiter", 10, "kB"),
    "commands": ("commands per second, 100 waiters", 2, ""),
    "use": ("permits in use, over-subscribed", 93, "%"),
}


def run(bench: Bench) -> Row:
    row = Row(table=[("limit", "figure", "ours", "sorted set")])
    for limit in [50] if bench.quick else HOLD_SECONDS:
        ours, plain = (measure(bench, kind, limit) for kind in ("ours", "sorted set"))
        for name, (text, target, unit) in FIGURES.items():
            row.checks.append(Check(f"{limit}: {text}", Spread.of([ours[name]]), target, unit, name == "use"))
            row.table.append((str(limit), text, f"{ours[name]:.1f} {unit}", f"{plain[name]:.1f} {unit}"))
    return row


def measure(bench: Bench, kind: str, limit: int) -> dict[str, float]:
    """Return the FIGURES. Over-subscribed means twice as many tasks as permits."""
    warm_up, seconds = (1, 1) if bench.quick else (3, 6)
    with bench.server("free") as server, ThreadPoolExecutor(PROCESSES) as threads:
        costs = bench.worker(
            "permits:costs", "free", kind=kind, port=server.port, limit=limit, seconds=seconds
        )
        start = time.monotonic() + warm_up
        workers = [
            threads.submit(
                bench.worker,
                "permits:occupy",
                "free",
                kind=kind,
                port=server.port,
                limit=limit,
                tasks=2 * limit // PROCESSES,
                hold=HOLD_SECONDS[limit],
                start=start,
                end=start + seconds,
            )
            for _ in range(PROCESSES)
        ]
        return {**costs, "use": 100 * sum(worker.result() for worker in workers) / (limit * seconds)}
