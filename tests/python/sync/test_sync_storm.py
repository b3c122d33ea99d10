"""Threads under faults: no lock is held twice, nothing hangs, and no key or descriptor is left.

AIOREDLOCK_TEST_STORM sets the seconds of each test.
"""

import os
import sys
from pathlib import Path

import pytest
from support import callers
from support.programs import run_clean
from support.servers import running_server

pytestmark = [
    pytest.mark.mutual_exclusion,
    pytest.mark.skipif(sys.platform == "win32", reason="needs flock(), fork() and signals"),
]

SECONDS = float(os.environ.get("AIOREDLOCK_TEST_STORM", 0.3))
FAULTS = ["kill", "flush", "oom", "signal", "short"]
SOURCE = """
import runpy, sys
from support import callers
callers.limit(sys.argv.pop())
runpy.run_path(sys.argv.pop(), run_name="__main__")
"""


def storm(kind, faults, mode):
    with running_server(kind) as server:
        arguments = server.port, server.unix_path, SECONDS, ",".join(faults)
        program = Path(__file__).with_name("storm.py")
        print(run_clean(SOURCE, *arguments, program, mode, flags=(), timeout=SECONDS + 180))


@pytest.mark.slow
@pytest.mark.parametrize("fault", [*FAULTS, "fork"])
def test_one_fault(any_server, fault):
    storm(any_server.kind, [fault], callers.selected())


@pytest.mark.slow
@pytest.mark.portable
def test_faults_together(any_server, caller_mode):
    storm(any_server.kind, FAULTS, caller_mode)


@pytest.mark.slow
def test_faults_together_with_forks(any_server):
    storm(any_server.kind, [*FAULTS, "fork"], callers.selected())
