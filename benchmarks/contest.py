"""Start processes that contend for the same keys, and evaluate their logs."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import IO, Any

from benchmarks.bench import ROOT, WorkerError

HOLD, PAUSE = 0.03, 0.06  # seconds

Log = list[
    tuple[float, float, float, str]
]  # when a block began and ended, when its acquire began, and the key


@dataclass
class Contender:
    """A process that runs traffic.py. `log` is set once it has finished."""

    kind: str
    process: subprocess.Popen[str]
    log: Log = field(default_factory=list)
    gave_up: int = 0
    _last: str = ""

    @property
    def input(self) -> IO[str]:
        assert self.process.stdin is not None  # opened as a pipe
        return self.process.stdin

    @property
    def output(self) -> IO[str]:
        assert self.process.stdout is not None  # opened as a pipe
        return self.process.stdout

    def expect(self, word: str) -> str:
        """Read a line that begins with `word`, and return the rest. Raise WorkerError for any other line."""
        line = self.output.readline()
        if not line.startswith(word):
            self._last = line
            raise WorkerError(f"{self.kind}: {line or self._kill_and_read_stderr()}")
        return line[len(word) :].strip()

    def begin(self, start: float) -> None:
        self.input.write(f"{start}\n")
        self.input.flush()

    def finish(self, timeout: float) -> None:
        """Wait for the process to exit, and read its log."""
        out, err = self.process.communicate(timeout=timeout)
        if self.process.returncode:
            raise WorkerError(f"{self.kind}: {err.strip()[-2000:]}")
        result = json.loads((self._last + out).splitlines()[-1])
        self.log = [(entered, left, asked, key) for entered, left, asked, key in result["log"]]
        self.gave_up = result["gave_up"]

    def _kill_and_read_stderr(self) -> str:
        self.process.kill()
        return self.process.communicate()[1].strip()[-2000:]


@contextlib.contextmanager
def contenders(url: str, wanted: list[dict[str, Any]]) -> Iterator[list[Contender]]:
    """Start a process for each set of arguments of `traffic.contend`, and wait until all are ready to begin."""
    started: list[Contender] = []
    try:
        for arguments in wanted:
            process = subprocess.Popen(
                [sys.executable, "-m", "benchmarks.traffic"],
                cwd=ROOT,
                text=True,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
            )
            contender = Contender(arguments["kind"], process)
            started.append(contender)
            contender.input.write(json.dumps({"url": url, "hold": HOLD, "pause": PAUSE, **arguments}) + "\n")
            contender.input.flush()
        for contender in started:
            contender.expect("ready")
        yield started
    finally:
        for contender in started:
            if contender.process.poll() is None:
                contender.process.kill()
                contender.process.communicate()


def begin(group: list[Contender]) -> float:
    """Tell all processes to begin at the same time, shortly from now, and return that time."""
    start = time.monotonic() + 0.3
    for contender in group:
        contender.begin(start)
    return start


def finish(group: list[Contender], timeout: float) -> None:
    """Wait until all processes have exited."""
    end = time.monotonic() + timeout
    for contender in group:
        contender.finish(max(0.1, end - time.monotonic()))


def merged(group: list[Contender]) -> Log:
    return sorted(hold for contender in group for hold in contender.log)


def successions(group: list[Contender]) -> Iterator[tuple[float, float, float]]:
    """For consecutive holds of a key, yield the end of the first, and the start of the second and of its acquire."""
    ends: dict[str, float] = {}
    for entered, left, asked, key in merged(group):
        if key in ends:
            yield ends[key], entered, asked
        ends[key] = left


def overlaps(group: list[Contender]) -> int:
    """Count the holds that began before the previous one had ended."""
    return sum(entered < ended for ended, entered, _ in successions(group))


def share_held(group: list[Contender], start: float, seconds: float) -> float:
    """Return the fraction of the `seconds` after `start` in which the lock was held."""
    end = start + seconds
    return (
        sum(max(0.0, min(left, end) - max(entered, start)) for entered, left, _, _ in merged(group)) / seconds
    )


def gaps(group: list[Contender]) -> list[float]:
    """Return the seconds between consecutive holds, for those where the next holder was already waiting."""
    return [entered - ended for ended, entered, asked in successions(group) if asked < ended]


def fairness(group: list[Contender]) -> float:
    """Return Jain's index of the number of holds per process. It is 1 if all have the same number."""
    counts = [len(member.log) for member in group]
    return sum(counts) ** 2 / (len(counts) * sum(count**2 for count in counts))
