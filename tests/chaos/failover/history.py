"""Worker processes, and the intervals in which they held locks."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
from collections import defaultdict
from dataclasses import asdict
from pathlib import Path

from support.released import ROOT

from chaos.failover.jobs import Job
from chaos.releases import CURRENT, Version


class Worker:
    """A process that runs `version` of the package."""

    def __init__(self, log: Path, version: Version = CURRENT) -> None:
        self.log, self.version = log, version
        self._ends: dict[str, dict[float, float]] = defaultdict(dict)  # by key and start
        path = os.pathsep.join(map(str, [version.folder, ROOT / "tests", ROOT / "tests/python"]))
        with log.open("w") as errors:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "chaos.failover.worker"],
                cwd=version.folder,
                # Loading the system's certificates would take 0.1 s for each TLS connection.
                env={**os.environ, "PYTHONPATH": path, "SSL_CERT_FILE": os.devnull},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
            )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        for key, start, end in map(json.loads, self.process.stdout):
            self._ends[key][start] = end

    def start(self, job: Job) -> None:
        print(json.dumps(asdict(job)), file=self.process.stdin, flush=True)

    def holds(self, key: str) -> list[tuple[float, float]]:
        """Return the start and the end of each hold so far, in order."""
        return list(self._ends[key].copy().items())

    def held_after(self, key: str, moment: float) -> bool:
        return any(end > moment for _, end in self.holds(key))

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        self._reader.join()
        self.log.with_suffix(".json").write_text(json.dumps({key: self.holds(key) for key in self._ends}))


def overlaps(key: str, first: Worker, second: Worker) -> list[float]:
    """Return the length of each interval in which both held the lock. A single observation has length 0."""
    lengths = (
        min(end, other_end) - max(start, other_start)
        for start, end in first.holds(key)
        for other_start, other_end in second.holds(key)
    )
    return [length for length in lengths if length >= 0]
