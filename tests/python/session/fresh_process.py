"""Run a program in a new interpreter, for tests that must act before the package is imported."""

import importlib.util

import pytest
from support.programs import STRICT, start

PATCHES = {
    "threading": "",
    "gevent": "from gevent import monkey; monkey.patch_all()\n",
    "eventlet": "import eventlet; eventlet.monkey_patch()\n",
}
IMPORTS = """
import asyncio, logging, os, sys, threading, time
import redis
from aioredlock_c import stats
from aioredlock_c.sync import Lock

port, key = int(sys.argv[1]), sys.argv[2]
client = redis.Redis(host="127.0.0.1", port=port)

def until(condition):
    while not condition():
        time.sleep(0.005)

def handle_records(function, logger="aioredlock_c"):
    handler = logging.Handler()
    handler.emit = function
    logging.getLogger(logger).addHandler(handler)
"""


def run_fresh(source, server, key, *, before="", library="threading"):
    """Return the output of a program, which must succeed and write nothing to stderr."""
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    flags = STRICT if library == "threading" else ("-W", "ignore")
    with start(PATCHES[library] + before + IMPORTS + source, server.port, key, flags=flags) as program:
        try:
            output, errors = program.communicate(timeout=60)
        finally:
            program.kill()
    errors = [line for line in errors.splitlines() if not line.startswith("synchronous locks were stalled")]
    assert (program.returncode, errors) == (0, []), "\n".join(errors)
    return output
