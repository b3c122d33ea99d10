"""The servers, workers and options that a scenario uses, and the row of checks that it returns."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from support.servers import Server

from benchmarks import server as servers
from benchmarks.stats import Spread

ROOT = Path(__file__).resolve().parent.parent


@dataclass(frozen=True)
class Check:
    """A measured figure and its target. `judged` is False for a figure that is shown only for comparison."""

    what: str
    measured: Spread
    target: float
    unit: str = "x"
    at_least: bool = False
    judged: bool = True

    @property
    def met(self) -> bool:
        if self.at_least:
            return self.measured.median >= self.target
        return self.measured.median <= self.target


@dataclass
class Row:
    """The result of a scenario: its checks, the absolute figures behind them, and a table of further results."""

    checks: list[Check] = field(default_factory=list)
    figures: dict[str, Spread] = field(default_factory=dict)
    table: list[tuple[str, ...]] = field(default_factory=list)

    @property
    def met(self) -> bool:
        return all(check.met for check in self.checks if check.judged)


class WorkerError(RuntimeError):
    """A worker has exited without a result. The message has its stderr."""


@dataclass(frozen=True)
class Placement:
    """The cores of the client and of the server. An empty set means that the process is not pinned."""

    name: str
    client: frozenset[int]
    server: frozenset[int]


@dataclass(frozen=True)
class Bench:
    """The options of a run, and the methods with which a scenario starts servers and workers."""

    quick: bool = False

    def rounds(self, full: int) -> int:
        """Return the number of rounds, which is `full` except in a quick run."""
        return 1 if self.quick else full

    @functools.cached_property
    def placements(self) -> dict[str, Placement]:
        """`two` gives each side its own core, `one` gives both the same core, and `free` pins neither."""
        cpus = sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else []
        none: frozenset[int] = frozenset()
        one = frozenset(cpus[:1])
        return {
            "two": Placement("two cores", one, frozenset(cpus[-1:])),
            "one": Placement("one core", one, one),
            "free": Placement("not pinned", none, none),
        }

    @contextlib.contextmanager
    def server(self, placement: str = "two") -> Iterator[Server]:
        """Run an empty private server during the block."""
        with servers.running(cpus=self.placements[placement].server) as server:
            yield server

    def worker(
        self,
        function: str,
        placement: str = "two",
        *,
        timeout: float = 120.0,
        env: dict[str, str] | None = None,
        **arguments: Any,
    ) -> Any:
        """Call `module:function` of this package in a new process on the client's core, and return its result."""
        with servers.pinned(self.placements[placement].client):
            process = subprocess.Popen(
                [sys.executable, "-m", "benchmarks.worker", function],
                cwd=ROOT,
                env={**os.environ, **(env or {})},
                text=True,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
            )
        try:
            out, err = process.communicate(json.dumps(arguments), timeout=timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            process.communicate()
            raise WorkerError(f"{function}: no result within {timeout:g} s") from None
        if process.returncode:
            raise WorkerError(f"{function}: {err.strip()[-2000:]}")
        return json.loads(out.splitlines()[-1])
