"""The log in which a worker records its holds, and the `Hold` objects that the checkers read from it.

Each line is a JSON list of an event, the name of a hold, a time on the shared clock, and further fields:

    acquired  key, token, ex, lease end   acquire() has succeeded
    entered   fencing token               the register has admitted the holder
    checked   held, lease end             the results of is_locked() and remaining()
    blocked   end                         the hold has blocked the event loop from the event's time until `end`
    kept_gil  end, can rescue             likewise with the GIL; releases before 0.6 have no rescue thread
    left                                  release() is called next
    released                              release() has returned or raised
    lost                                  on_lost was called
    refused                               the register has refused a write
    slow      end                         the event loop was delayed; this event names a worker, not a hold
"""

from __future__ import annotations

import json
import os
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any


@dataclass
class Hold:
    """One acquisition by one task, as that task saw it. All times are on the shared clock."""

    hold: str
    key: str
    token: str
    ex: float
    acquired_at: float
    requested_at: float  # the earliest time at which the lease can have been set or last renewed
    until: float  # the latest end of the lease that the task has seen
    entered: float | None = None
    number: int = 0  # the register's fencing token
    checks: list[tuple[float, bool]] = field(default_factory=list)  # the times and results of is_locked()
    blocked: list[tuple[float, float]] = field(default_factory=list)
    kept_gil: list[tuple[float, float]] = field(default_factory=list)
    can_rescue: bool = True
    left: float | None = None
    released: float | None = None
    loss_reports: list[float] = field(default_factory=list)  # the calls of on_lost
    refused: float | None = None
    renewed: bool = False

    @property
    def worker(self) -> str:
        """The name of the worker process."""
        return self.hold.rsplit("/", 1)[0]

    @property
    def lost_at(self) -> float | None:
        """The time at which the task first knew of a loss, or None if it knew of none before the release."""
        times = [at for at, held in self.checks if not held] + self.loss_reports
        known = [at for at in times if self.left is None or at <= self.left]
        return min(known) if known else None

    @property
    def end(self) -> float:
        """The time of the release, the loss or the expiry, but not before the last `is_locked()` that returned True."""
        ends = [self.until, *(at for at in (self.left, self.lost_at) if at is not None)]
        return max([min(ends), *(at for at, held in self.checks if held)])


@dataclass
class FaultRecord:
    """An injected fault, with its start and end on the shared clock."""

    kind: str
    begin: float
    end: float
    worker: str = ""  # empty for a fault of the server
    token: str = ""  # the token in a deleted key
    hit: bool = True  # whether the fault had an effect


class Log:
    """A worker's log. It is unbuffered, so a kill loses no event."""

    def __init__(self, path: Path) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)

    def add(self, event: str, hold: str, at: float, *more: object) -> None:
        os.write(self._file, json.dumps([event, hold, at, *more]).encode() + b"\n")

    def close(self) -> None:
        os.close(self._file)


def _apply(hold: Hold, event: str, at: float, more: list[Any]) -> None:
    if event == "entered":
        hold.entered, hold.number = at, more[0]
    elif event == "checked":
        held, until = more
        hold.checks.append((at, held))
        if held:
            hold.renewed = hold.renewed or until > hold.until + hold.ex / 5
            hold.until = max(hold.until, until)
    elif event == "blocked":
        hold.blocked.append((at, more[0]))
    elif event == "kept_gil":
        end, hold.can_rescue = more
        hold.kept_gil.append((at, end))
    elif event == "left":
        hold.left = at
    elif event == "released":
        hold.released = at
    elif event == "lost":
        hold.loss_reports.append(at)
    elif event == "refused":
        hold.refused = at
    else:
        raise ValueError(f"no such event: {event}")


def read_holds(lines: list[str]) -> list[Hold]:
    """Return the holds in the lines of one or more logs."""
    holds: dict[str, Hold] = {}
    for line in lines:
        event, name, at, *more = json.loads(line)
        if event == "acquired":
            key, token, ex, until = more
            holds[name] = Hold(name, key, token, ex, at, until - ex, until)
        elif event != "slow" and name in holds:  # a lease that expired before its task ran has no "acquired"
            _apply(holds[name], event, at, more)
    return list(holds.values())


def read_slow(lines: list[str]) -> list[FaultRecord]:
    """Return the periods in which workers were delayed."""
    events = map(json.loads, lines)
    return [FaultRecord("slow", event[2], event[3], event[1]) for event in events if event[0] == "slow"]


def read_lines(directory: Path, pattern: str) -> list[str]:
    """Return the lines of all matching logs, except any that a kill has cut short."""
    lines: list[str] = []
    for path in sorted(directory.glob(pattern)):
        text = path.read_text()
        lines += text[: text.rfind("\n") + 1].splitlines()
    return lines


def read_logs(directory: Path) -> tuple[list[Hold], list[FaultRecord]]:
    """Return the holds in all logs of a run, and when processes were slow."""
    lines = read_lines(directory, "worker-*.log")
    return read_holds(lines), read_slow(lines)
