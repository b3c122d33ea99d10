"""Start `run` as a real process, and observe everything that it starts."""

from __future__ import annotations

import os
import select
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress

import psutil
import pytest
from support.programs import environment
from support.servers import Server

TIMEOUT = 50  # seconds for an event that must occur
RUN = [sys.executable, "-bb", "-W", "error", "-m", "aioredlock_c", "run"]
# Shell scripts that print "ready" once their traps are set. The first ends when the test writes a line.
WAITS = "echo ready; read line"
IGNORES_TERM = "trap 'echo TERM' TERM; echo ready; while :; do sleep 600 & wait; done"
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


def is_running(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def wait_until(predicate, message: str = "the event has not occurred") -> None:
    """Like `eventually`, with fewer checks: these waits can last a whole lease, and listing processes is costly."""
    deadline = time.monotonic() + TIMEOUT
    while not predicate():
        assert time.monotonic() < deadline, message
        time.sleep(0.03)


def suspend(pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: psutil.Process(pid).status() == psutil.STATUS_STOPPED)


class Session(subprocess.Popen):
    """A process that leads a new session, by which its descendants can be found even as orphans."""

    def __init__(self, command: list[str], env: dict[str, str], **options) -> None:
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        super().__init__(command, env=env, bufsize=0, start_new_session=True, **pipes | options)

    def members(self) -> list[int]:
        found = []
        for pid in psutil.pids():
            with suppress(OSError):
                if os.getsid(pid) == self.pid and is_running(pid):
                    found.append(pid)
        return found

    def children(self) -> tuple[int, int]:
        """Return the process IDs of the guard and of the started command."""
        own = psutil.Process(self.pid)
        leaders = [child for child in own.children() if os.getpgid(child.pid) == child.pid]  # not the witness
        command, guard = sorted(leaders, key=lambda child: child.cmdline() == own.cmdline())
        return guard.pid, command.pid

    def line(self, stream=None) -> str:
        stream = stream or self.stdout
        assert select.select([stream], [], [], TIMEOUT)[0], "no output"
        return stream.readline().decode().rstrip("\n")

    def ready(self) -> Session:
        assert self.line() == "ready", self.result()
        return self

    def proceed(self) -> None:
        self.stdin.write(b"\n")

    def result(self) -> tuple[int, str, str]:
        """Wait for the process to exit by itself, and return its status and its remaining output."""
        self.wait(TIMEOUT)
        out, err = self.communicate(timeout=TIMEOUT)
        return self.returncode, os.fsdecode(out or b""), os.fsdecode(err or b"")


class Runs:
    """Starts processes whose environment names the test's server."""

    def __init__(self, server: Server, key: str) -> None:
        self.key, self.admin, self.sessions = key, server.admin(), []
        self.env = environment(AIOREDLOCK_URL=server.url)

    def spawn(self, command: list[str], **options) -> Session:
        self.sessions.append(Session(command, self.env, **options))
        return self.sessions[-1]

    def command(self, command: list[str], *options: object) -> Session:
        return self.spawn([*RUN, self.key, *map(str, options), "--", *command])

    def script(self, script: str, *options: object) -> Session:
        """Run a shell script under the lock."""
        return self.command(["sh", "-c", script], *options)

    def patched(self, patch: str, script: str, *options: object) -> Session:
        """Like `script`, but the wrapper executes some Python source first."""
        source = f"{patch}\nfrom aioredlock_c.__main__ import main\nraise SystemExit(main())"
        return self.spawn(
            [sys.executable, "-c", source, "run", self.key, *map(str, options), "--", "sh", "-c", script]
        )

    def shell(self, line: str) -> Session:
        """Run a line in bash, with `run NAME` in place of RUN."""
        return self.spawn(["bash", "-c", line.replace("RUN", shlex.join([*RUN, self.key]))])

    def is_held(self) -> bool:
        return bool(self.admin.exists(self.key))

    def wait_for_waiters(self, count: int) -> None:
        wait_until(lambda: self.admin.llen(f"{self.key}:arl-queue") == count)

    def wait_for_renewal(self, admin=None) -> None:
        admin, ttls = admin or self.admin, []
        wait_until(lambda: ttls.append(admin.pttl(self.key)) or ttls[-1] > min(ttls))


@pytest.fixture
def runs(any_server: Server, key: str) -> Iterator[Runs]:
    """Fails if a process is left after the test."""
    # A shell starts a background job with some signals ignored. `run` would inherit that, but not a handler.
    numbers = signal.SIGINT, signal.SIGQUIT, signal.SIGHUP
    ignored = [number for number in numbers if signal.getsignal(number) == signal.SIG_IGN]
    for number in ignored:
        signal.signal(number, lambda *_: None)
    started = Runs(any_server, key)
    yield started
    for number in ignored:
        signal.signal(number, signal.SIG_IGN)
    try:
        wait_until(lambda: not any(each.members() for each in started.sessions), "processes were left")
    finally:
        for session in started.sessions:
            with session:
                while members := session.members():
                    for pid in members:
                        with suppress(ProcessLookupError):
                            os.kill(pid, signal.SIGKILL)
