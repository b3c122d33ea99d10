"""Programs that run in a process of their own."""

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
    """The environment in which the package and these helpers can be imported."""
    paths = [str(_PACKAGE), str(_HERE), os.environ.get("PYTHONPATH", "")]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, paths)), **more}


def start(source: str, *arguments: object, flags: tuple[str, ...] = STRICT) -> subprocess.Popen[str]:
    """Starts `python -c source arguments...`; its output comes through pipes."""
    command = [sys.executable, *flags, "-c", source, *map(str, arguments)]
    pipe = subprocess.PIPE
    return subprocess.Popen(command, env=environment(), stdin=pipe, stdout=pipe, stderr=pipe, text=True)


def run_file(path: Path, *arguments: object, timeout: float = 60) -> subprocess.CompletedProcess[str]:
    """Runs the program in a file, warnings being errors; multiprocessing needs the file."""
    # CPython 3.15 warns of itself, since multiprocessing's main module has no loader.
    flags = (*STRICT, "-W", "ignore:Module globals is missing")
    command = [sys.executable, *flags, str(path), *map(str, arguments)]
    return subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=timeout)


# Forks a process for each program: to start Python and to import the client takes longer than most of them run.
NURSERY = """
import gc, json, os, sys
import redis.asyncio
gc.freeze()  # the collections at a program's end look at our own objects only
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

# Begins a program that forks, and ends, while it holds the lock "ends".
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
def _nursery(flags: tuple[str, ...]) -> subprocess.Popen[str]:
    command = [sys.executable, *flags, "-c", NURSERY]
    pipe = subprocess.PIPE
    return subprocess.Popen(
        command, env=environment(), stdin=pipe, stdout=pipe, text=True, start_new_session=True
    )


def run_program(
    source: str, *arguments: object, flags: tuple[str, ...] = STRICT, timeout: float = 60
) -> subprocess.CompletedProcess[str]:
    """Runs a program to its end; gives its code and output."""
    nursery = _nursery(flags)
    assert nursery.stdin is not None and nursery.stdout is not None
    with tempfile.NamedTemporaryFile("r") as out, tempfile.NamedTemporaryFile("r") as error:
        print(
            json.dumps([source, [*map(str, arguments)], [out.name, error.name]]),
            file=nursery.stdin,
            flush=True,
        )
        if not select.select([nursery.stdout], [], [], timeout)[0]:
            os.killpg(nursery.pid, signal.SIGKILL)
        code = nursery.stdout.readline()
        said = out.read(), error.read()
        if not code:
            _nursery.cache_clear()
            raise AssertionError(f"not done within {timeout} s: {said}")
        return subprocess.CompletedProcess(source, int(code), *said)


def run_clean(source: str, *arguments: object, flags: tuple[str, ...] = STRICT, timeout: float = 60) -> str:
    """Runs a program that must end well and say nothing on stderr (warnings are errors); gives its stdout."""
    done = run_program(source, *arguments, flags=flags, timeout=timeout)
    # Of a busy machine, not of ours: asyncio's debug mode tells of each callback that took long, and a loop
    # that could not run for most of an `ex` was stalled.
    busy = ("Executing <", "event loop blocked for ", "synchronous locks were stalled ")
    said = [line for line in done.stderr.splitlines() if line and not line.startswith(busy)]
    assert (done.returncode, said) == (0, []), f"{done.returncode}\n{done.stdout}\n{done.stderr}"
    return done.stdout
