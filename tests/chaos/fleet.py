"""The child processes of a run: the workers and the register."""

from __future__ import annotations

import importlib.util
import json
import os
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support.programs import environment

from chaos.releases import CURRENT, Version

TESTS = Path(__file__).resolve().parent.parent
EXIT_TIMEOUT = 12.0  # seconds for a worker to exit after its stdin is closed


def start(
    module: str, argument: str, output: int, errors: Path, version: Version = CURRENT
) -> subprocess.Popen[bytes]:
    """Start `python -m chaos.<module> <argument>`, with its stderr appended to the file `errors`."""
    paths = os.pathsep.join((str(TESTS), environment()["PYTHONPATH"]))  # the working directory precedes these
    command = [sys.executable, "-m", f"chaos.{module}", argument]
    with open(errors, "ab") as stderr:
        return subprocess.Popen(
            command,
            cwd=version.folder if version.commit else None,
            env=environment(PYTHONPATH=paths),
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=stderr,
        )


def has_uvloop() -> bool:
    return importlib.util.find_spec("uvloop") is not None


class Worker:
    """A worker process, which is replaced whenever it is killed. Each replacement is a new generation."""

    def __init__(self, index: int, directory: Path, settings: dict[str, Any], version: Version) -> None:
        self._version = version
        self._index = index
        self._directory = directory
        self._settings = settings
        self._generation = 0
        self.problems: list[str] = []  # unexpected exits and tracebacks
        self.process = self._start()

    @property
    def name(self) -> str:
        """The index and the generation of the current process."""
        return f"{self._index}.{self._generation}"

    @property
    def killed(self) -> set[str]:
        """The names of the earlier generations."""
        return {f"{self._index}.{generation}" for generation in range(self._generation)}

    def _start(self) -> subprocess.Popen[bytes]:
        log = self._directory / f"worker-{self.name}.log"
        loop = "uvloop" if self._index % 2 and has_uvloop() else "asyncio"
        settings = {**self._settings, "name": self.name, "log": str(log), "loop": loop}
        settings["release"] = str(self._version.folder) if self._version.commit else ""
        return start("worker", json.dumps(settings), subprocess.DEVNULL, self._errors, self._version)

    @property
    def _errors(self) -> Path:
        return self._directory / f"worker-{self._index}.err"

    def signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def _send(self, line: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(f"{line}\n".encode())
        self.process.stdin.flush()

    def block(self, *, keep_gil: bool) -> None:
        """Make the worker block its event loop in the next critical section with a short TTL."""
        self._send("keep_gil" if keep_gil else "block")

    def fail_dns(self, seconds: float) -> None:
        """Make the worker's lookups of the server's host name fail for `seconds`."""
        self._send(f"dns_failure {seconds}")

    def kill(self) -> None:
        """Kill the process, and start the next generation."""
        self._check_alive()
        self.stop()
        self._generation += 1
        self.process = self._start()

    def _check_alive(self) -> None:
        if self.process.poll() is not None:
            self.problems.append(f"the process {self.name} exited early: status {self.process.returncode}")

    def finish(self) -> None:
        """Ask the process to exit."""
        self._check_alive()
        assert self.process.stdin is not None
        self.process.stdin.close()

    def check_finished(self, until: float) -> None:
        """Wait for the exit until the `time.monotonic()` value `until`, and record any problem."""
        try:
            status = self.process.wait(max(0.0, until - time.monotonic()))
        except subprocess.TimeoutExpired:
            self.problems.append(f"the process {self.name} does not exit")
        else:
            if status:
                self.problems.append(f"the process {self.name} ended with status {status}")
        stderr = self._errors.read_text(errors="replace")
        if "Traceback" in stderr:
            excerpt = stderr[stderr.find("Traceback") :][:3000]
            self.problems.append(f"worker {self._index} printed:\n{excerpt}")

    def stop(self) -> None:
        """Kill the process, even if it is suspended."""
        self.process.kill()
        self.process.wait()
        if self.process.stdin is not None:
            self.process.stdin.close()


@dataclass
class RegisterProcess:
    """The process of register.py, which listens on a Unix socket in the run's directory."""

    path: str
    process: subprocess.Popen[bytes]

    @classmethod
    def start(cls, directory: Path) -> RegisterProcess:
        path = str(directory / "register")
        process = start("register", path, subprocess.PIPE, directory / "register.err")
        assert process.stdout is not None
        if process.stdout.readline() != b"ready\n":
            raise RuntimeError("the register does not start:\n" + (directory / "register.err").read_text())
        return cls(path, process)

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()
        for pipe in (self.process.stdin, self.process.stdout):
            if pipe is not None:
                pipe.close()


def finish(workers: list[Worker]) -> list[str]:
    """Ask all workers to exit, wait for them, and return their problems."""
    until = time.monotonic() + EXIT_TIMEOUT
    for worker in workers:
        worker.finish()
    for worker in workers:
        worker.check_finished(until)
    return [what for worker in workers for what in worker.problems]
