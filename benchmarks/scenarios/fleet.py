"""Hundreds of clients wait for one lock, behind a proxy that delays their commands."""

from __future__ import annotations

import contextlib
import resource
from collections.abc import Iterator
from dataclasses import dataclass

from support.proxy import Proxy

from benchmarks.bench import Bench, Check, Row
from benchmarks.stats import Spread

TITLE = "a fleet: 400 clients overload a lock, 100 readers wait for a writer, 1,000 waiters are idle"
TARGET = "held >= 0.9 x redis-py's share; readers enter within 20 round trips; <= 600 commands per second"

ROUND_TRIP = 0.02  # seconds
HOLD = 2.5 * ROUND_TRIP
OPEN_FILES = 4096  # the proxy has two sockets for each client
# One process cannot poll for 1,000 waiters of redis-py. They poll independently, so a sample is scaled up.
POLLER_SAMPLE = 50
OVERLOADED = {  # the kinds of `fleet.LOCKS`, and whether the target applies
    "Lock": True,
    "cancelled Lock": True,
    "Redisson": True,
    "timed Lock": False,
}


@dataclass(frozen=True)
class Size:
    """The numbers of clients in the three parts, and the seconds before and of a measurement."""

    contenders: int
    readers: int
    idle_waiters: int
    warm_up: float
    seconds: float


FULL = Size(contenders=400, readers=100, idle_waiters=1000, warm_up=3.0, seconds=10.0)
QUICK = Size(contenders=20, readers=10, idle_waiters=20, warm_up=1.0, seconds=1.0)


def run(bench: Bench) -> Row:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(OPEN_FILES, hard)), hard))
    size = QUICK if bench.quick else FULL
    row = Row(table=[("figure", "ours", "redis-py")])
    overlaps = overload(bench, size, row) + readers(bench, size, row) + idle(bench, size, row)
    row.checks.append(Check("overlapping holds", Spread.of([overlaps]), 0, unit=""))
    return row


@contextlib.contextmanager
def distant_server(bench: Bench) -> Iterator[Proxy]:
    """Run an empty server behind a proxy that delays each write of a client by ROUND_TRIP."""
    with bench.server("free") as server, Proxy(server.host, server.port) as proxy:
        proxy.latency = ROUND_TRIP
        yield proxy


def overload(bench: Bench, size: Size, row: Row) -> float:
    """Add the share of the time in which each kind of lock is held to `row`. Return the overlapping holds."""
    found: dict[str, dict[str, float]] = {}
    for kind in [*OVERLOADED, "redis-py"]:
        with distant_server(bench) as proxy:
            found[kind] = bench.worker(
                "fleet:overload",
                "free",
                kind=kind,
                url=proxy.url,
                count=size.contenders,
                hold=HOLD,
                warm_up=size.warm_up,
                seconds=size.seconds,
            )
        row.figures[f"overload, {kind}: round trip, ms"] = Spread.of([found[kind]["round trip"] * 1000])
    theirs = found["redis-py"]["held"]
    for kind, judged in OVERLOADED.items():
        what, ours = f"overload, {kind}: time held", found[kind]["held"]
        row.checks.append(Check(what, Spread.of([ours / theirs]), 0.9, at_least=True, judged=judged))
        row.table.append((what, f"{ours:.0%}", f"{theirs:.0%}"))
    return sum(result["overlaps"] for result in found.values())


def readers(bench: Bench, size: Size, row: Row) -> float:
    """Add the round trips until waiting readers have entered to `row`. Return the overlapping holds."""

    def measure(reader: str, writer: str) -> dict[str, float]:
        with distant_server(bench) as proxy:
            result: dict[str, float] = bench.worker(
                "fleet:readers",
                "free",
                reader=reader,
                writer=writer,
                url=proxy.url,
                count=size.readers,
                hold=HOLD,
            )
        return result

    ours = [measure("reader", "writer") for _ in range(bench.rounds(3))]
    theirs = measure("redis-py", "redis-py")
    last_reader = Spread.of(result["last reader"] / ROUND_TRIP for result in ours)
    next_writer = Spread.of(result["next writer"] / ROUND_TRIP for result in ours)
    what = f"{size.readers} readers: round trips until the last is in"
    row.checks.append(Check(what, last_reader, 20, unit=""))
    row.figures["the writer behind them: round trips"] = next_writer
    plain = f"{theirs['last reader'] / ROUND_TRIP:.0f} with its plain lock"
    row.table += [
        (what, f"{last_reader.median:.0f}", plain),
        ("the writer behind them: round trips", f"{next_writer.median:.0f}", "has no read-write lock"),
    ]
    return sum(result["overlaps"] for result in [*ours, theirs])


def count_commands(proxy: Proxy, start: float, seconds: float) -> int:
    """Return the number of commands, including receipts, that arrived in the `seconds` from `start` on."""
    return sum(0 <= at - start < seconds for at in proxy.arrivals)


def idle(bench: Bench, size: Size, row: Row) -> float:
    """Add the commands per second of the waiters for a lock with a timeout to `row`. Return the overlapping holds."""
    rates: dict[str, float] = {}
    overlaps = 0.0
    sample = min(POLLER_SAMPLE, size.idle_waiters)
    for kind, count in ("timed Lock", size.idle_waiters), ("redis-py", sample):
        with distant_server(bench) as proxy:
            result = bench.worker(
                "fleet:idle",
                "free",
                kind=kind,
                url=proxy.url,
                count=count,
                warm_up=size.warm_up,
                seconds=size.seconds,
            )
        commands = count_commands(proxy, result["start"], size.seconds)
        rates[kind] = commands / size.seconds * size.idle_waiters / count
        overlaps += result["overlaps"]
    what = f"{size.idle_waiters:,} idle waiters: commands per second"
    # Each command of a waiter comes with a receipt, so this allows 300 of each.
    row.checks.append(Check(what, Spread.of([rates["timed Lock"]]), 600, unit=""))
    row.table.append(
        (what, f"{rates['timed Lock']:,.0f}", f"{rates['redis-py']:,.0f}, scaled from {sample} waiters")
    )
    return overlaps
