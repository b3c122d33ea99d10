"""Run Python programs in child processes."""

from __future__ import annotations

import functools
import json
import os
import select
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import aioredlock_c

STRICT = ("-X", "dev", "-W", "error")
_HERE = Path(__file__).resolve().parent.parent
_PACKAGE = Path(aioredlock_c.__file__).resolve().parent.parent


def environment(**more: str) -> dict[str, str]:
    """Return an environment in which the package and these helpers can be imported."""
    paths = [str(_PACKAGE), str(_HERE), os.environ.get("PYTHONPATH", "")]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, paths)), **more}


def start(source: str, *arguments: object, flags: tuple[str, ...] = STRICT) -> subprocess.Popen[str]:
    """Start `python -c source arguments...`, with pipes for its input and output."""
    command = [sys.executable, *flags, "-c", source, *map(str, arguments)]
    pipe = subprocess.PIPE
    return subprocess.Popen(command, env=environment(), stdin=pipe, stdout=pipe, stderr=pipe, text=True)


def run_file(path: Path, *arguments: object, timeout: float = 60) -> subprocess.CompletedProcess[str]:
    """Run a program file with warnings as errors. Programs that use multiprocessing need a file."""
    # CPython 3.15 warns that multiprocessing's main module has no loader.
    flags = (*STRICT, "-W", "ignore:Module globals is missing")
    command = [sys.executable, *flags, str(path), *map(str, arguments)]
    return subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=timeout)


# Forks a process for each program, because starting Python and importing redis-py takes longer than most programs.
FORK_SERVER = """
import gc, json, os, sys
import redis.asyncio
gc.freeze()  # speeds up the garbage collections at each program's exit
import aioredlock_c

for line in sys.stdin:
    child = os.fork()
    if child == 0:
        break
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
else:
    sys.exit()
source, sys.argv[1:], files = json.loads(line)
for number, file in enumerate([os.devnull, *files]):
    os.dup2(os.open(file, os.O_RDWR), number)
exec(compile(source, "<string>", "exec"))
"""

# The beginning of a program that forks and then exits, while it holds the lock "ends".
FORKS_AND_ENDS = """
import asyncio, logging, os, sys
from aioredlock_c import Lock
logging.disable(logging.WARNING)  # "was never released"

async def fork_and_end(client, seconds):
    global lock
    lock = Lock(client, "ends")
    await lock.acquire()
    await asyncio.sleep(seconds)
    child = os.fork()
    if child == 0:
        assert not lock.is_locked()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    await asyncio.sleep(0.1)
    assert lock.is_locked()
"""


@functools.cache
def _fork_server(flags: tuple[str, ...]) -> subprocess.Popen[str]:
    command = [sys.executable, *flags, "-c", FORK_SERVER]
    pipe = subprocess.PIPE
    return subprocess.Popen(
        command, env=environment(), stdin=pipe, stdout=pipe, text=True, start_new_session=True
    )


def run_program(
    source: str, *arguments: object, flags: tuple[str, ...] = STRICT, timeout: float = 60
) -> subprocess.CompletedProcess[str]:
    """Run a program to its end, and return its exit status and output."""
    forker = _fork_server(flags)
    assert forker.stdin is not None and forker.stdout is not None
    with tempfile.NamedTemporaryFile("r") as out, tempfile.NamedTemporaryFile("r") as error:
        print(
            json.dumps([source, [*map(str, arguments)], [out.name, error.name]]),
            file=forker.stdin,
            flush=True,
        )
        if not select.select([forker.stdout], [], [], timeout)[0]:
            os.killpg(forker.pid, signal.SIGKILL)
        code = forker.stdout.readline()
        output = out.read(), error.read()
        if not code:
            _fork_server.cache_clear()
            raise AssertionError(f"not done within {timeout} s: {output}")
        return subprocess.CompletedProcess(source, int(code), *output)


def run_clean(
    source: str,
    *arguments: object,
    allows_losses: bool = False,
    flags: tuple[str, ...] = STRICT,
    timeout: float = 60,
) -> str:
    """Run a program and return its stdout. It must exit with status 0 and print nothing on stderr."""
    done = run_program(source, *arguments, flags=flags, timeout=timeout)
    # A busy machine causes these warnings about slow callbacks and stalled loops, so they are not failures.
    busy = (
        "Executing <",
        "event loop blocked for ",
        "synchronous locks were stalled ",
        "no Python thread could renew ",
        "the lock connection was ",
    )
    errors = [line for line in done.stderr.splitlines() if line and not line.startswith(busy)]
    errors = [line for line in errors if not (allows_losses and " was lost: " in line)]
    assert (done.returncode, errors) == (0, []), f"{done.returncode}\n{done.stdout}\n{done.stderr}"
    return done.stdout
