"""Programs that use a lock rarely or exit soon: an idle client, and a client, an event loop or a fork per use."""

from __future__ import annotations

import contextlib
from typing import Literal

from benchmarks import deployments
from benchmarks.bench import Bench, Check, Row
from benchmarks.cold_blocks import Costs
from benchmarks.locks import EX
from benchmarks.stats import Spread, ratios
from benchmarks.table import number

TITLE = "an idle client; a new client, asyncio.run() or a fork per use"
TARGET = "to redis-py's lock: an idle client's CPU time <= 1.5 x, asyncio.run()'s elapsed time <= 1.5 x"

Column = Literal["wall", "cpu"]

MAX_RATIO = 1.5
REST = 35.0  # seconds for which an idle client has not been used
TAIL = EX + 1.0  # seconds after its block that count as CPU time: timers may be set for up to the TTL
COLUMNS: dict[Column, str] = {"wall": "elapsed", "cpu": "CPU"}
# What each use creates, as a key of `cold_blocks.ROUNDS`, and the column that has a target.
PER_USE: dict[str, tuple[str, Column | None]] = {
    "a new client per use, threads": ("client", None),
    "a new client per use, asyncio": ("asyncio client", None),
    "asyncio.run() per use": ("loop", "wall"),
    "a fork per use": ("fork", None),
}


def _add_case(row: Row, name: str, costs: Costs, judged: Column | None) -> None:
    cells = []
    for column, label in COLUMNS.items():
        ours, theirs = ([cost[column] for cost in costs[library]] for library in ("ours", "redis-py"))
        row.checks.append(Check(f"{name}: {label}", ratios(ours, theirs), MAX_RATIO, judged=column == judged))
        cells.append(" / ".join(number(Spread.of(values).median * 1e6) for values in (ours, theirs)))
    row.table.append((name, *cells))


def run(bench: Bench) -> Row:
    row = Row(table=[("per use: ours / redis-py", "us", "us of CPU")])
    rounds = bench.rounds(11)
    rest, tail = (1.0, 0.5) if bench.quick else (REST, TAIL)
    with contextlib.ExitStack() as servers:
        urls = {"plain": servers.enter_context(deployments.single())}
        try:
            urls["TLS"] = servers.enter_context(deployments.tls())
        except deployments.UnavailableError as error:
            row.checks.append(Check(f"failed to run: TLS: {error}", Spread.of([1]), 0, unit=""))

        idle = bench.worker(
            "cold_blocks:after_idle", "free", timeout=300, urls=urls, rounds=rounds, rest=rest, tail=tail
        )
        for case, costs in idle.items():
            _add_case(row, f"idle for {rest:g} s, {case}", costs, "cpu")
        for name, (new, judged) in PER_USE.items():
            costs = bench.worker("cold_blocks:per_use", "free", url=urls["plain"], new=new, rounds=rounds)
            _add_case(row, name, costs, judged)
    return row
