"""Synchronous locks with gevent and eventlet, whichever modules are patched. greenlet_scenarios.py has the checks.

AIOREDLOCK_TEST_PATCHES=all tries every combination of modules instead of a selection.
"""

import importlib.util
import itertools
import json
import os
from pathlib import Path

import pytest
from support import tls
from support.clusters import running_cluster
from support.programs import start
from support.sentinels import watched_master

PROGRAM = Path(__file__).with_name("greenlet_scenarios.py").read_text()
GREQUESTS = "patch(thread=False, select=False)"
MODULES = {
    "gevent": ["socket", "select", "thread", "time", "ssl", "dns", "os"],
    "eventlet": ["socket", "select", "thread", "time", "os"],
}
CASES = [
    ("gevent", "patch()", "nothing"),
    ("gevent", GREQUESTS, "imports"),
    ("gevent", "patch(thread=False)", "nothing"),
    ("gevent", "patch(select=False, time=False)", "nothing"),
    ("gevent", "pass", "nothing"),
    ("eventlet", "patch()", "nothing"),
    ("eventlet", "patch(thread=False)", "nothing"),
    ("eventlet", "patch(select=False)", "imports"),
    ("eventlet", "pass", "nothing"),
]
if os.environ.get("AIOREDLOCK_TEST_PATCHES") == "all":
    moments = itertools.cycle(["nothing", "imports", "a lock"])
    CASES = [
        (library, f"patch({', '.join(map('{}={}'.format, modules, choices))})", next(moments))
        for library, modules in MODULES.items()
        for choices in itertools.product([True, False], repeat=len(modules))
    ]
    # redis-py itself fails if eventlet removes select.poll after its import.
    CASES = [
        (*case[:2], "nothing") if case[0] == "eventlet" and "select=True" in case[1] else case
        for case in CASES
    ]

pytestmark = [pytest.mark.slow, pytest.mark.mutual_exclusion]


def check(library, patch, before_patch, addresses, key, *scenarios):
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    arguments = library, patch, before_patch, json.dumps(addresses), key, *scenarios
    with start(PROGRAM, *arguments, flags=("-W", "ignore")) as program:
        try:
            output, errors = program.communicate(timeout=60)
        finally:
            program.kill()
    errors = [line for line in errors.splitlines() if "RLock(s) were not greened" not in line]
    if before_patch == "a lock" and program.returncode == 0:
        return  # any thread that is older than the patch prints a KeyError when it ends
    assert (program.returncode, errors) == (0, []), "\n".join([output, *errors])


@pytest.fixture(scope="module")
def addresses(any_server, tmp_path_factory):
    relay, authority = tls.relay("127.0.0.1", any_server.port, tmp_path_factory.mktemp("tls"))
    with relay:
        yield {"port": any_server.port, "tls": relay.port, "authority": str(authority)}


@pytest.mark.parametrize(("library", "patch", "before_patch"), CASES)
def test_greenlets_with_any_patches(addresses, key, library, patch, before_patch):
    check(library, patch, before_patch, addresses, key)


@pytest.mark.parametrize("library", MODULES)
def test_greenlets_after_a_system_thread_has_used_the_first_lock(addresses, key, library):
    scenarios = "greenlets_take_turns", "a_lease_is_renewed_and_its_loss_reported", "exit_releases"
    check(library, "patch()", "nothing", addresses, key, "first_use_in_a_system_thread", *scenarios)


def test_gevent_connects_while_waiters_fill_its_thread_pool(addresses, key):
    check("gevent", "patch()", "nothing", addresses, key, "waiters_fill_gevents_thread_pool")


def test_greenlets_leave_unpatched_threads_as_they_are(addresses, key):
    scenarios = "threads_work_while_the_main_thread_blocks", "greenlets_without_a_hub_act_for_their_thread"
    check("gevent", GREQUESTS, "nothing", addresses, key, *scenarios)


def test_greenlets_with_sentinel_and_cluster(any_server, key):
    with watched_master(any_server.kind) as watched, running_cluster(any_server.kind) as cluster:
        addresses = {
            "port": any_server.port,
            "sentinels": watched.addresses,
            "cluster": cluster.primaries[0].port,
        }
        for library in MODULES:
            check(library, GREQUESTS, "nothing", addresses, key, "sentinel", "cluster")
