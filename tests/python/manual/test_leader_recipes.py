"""The two leader election recipes."""

import signal
import sys

import pytest
from support import fixtures
from support.exclusion import assert_exclusive
from support.proxied import proxy_before
from support.waiting import eventually

own_server, programs = fixtures.own_server, fixtures.programs

NEEDS_CANCEL = pytest.mark.skipif(sys.version_info < (3, 11), reason='on_lost="cancel" needs Python 3.11')
pytestmark = pytest.mark.parametrize("recipe", [pytest.param("leader", marks=NEEDS_CANCEL), "leader_sync"])

REPLICA = """
import asyncio, importlib, sys
recipe = importlib.import_module(sys.argv[1])
recipe.LEASE, recipe.STEP = float(sys.argv[2]), 0.05
if coroutine := recipe.main():
    asyncio.run(coroutine)
"""


def has_waiters(server):
    return server.admin().type("lock:leader:arl-queue") == "list"  # a string only marks a polling client


def state(replica):
    """Return "leading" or "stepped down", whichever the replica has printed last."""
    states = [
        line.partition(":")[0] for line in replica.lines if line.startswith(("leading", "stepped down"))
    ]
    return states[-1] if states else None


@pytest.mark.slow
@pytest.mark.mutual_exclusion
def test_sigterm_ends_a_wait_and_hands_over_a_term(recipe, own_server, programs):
    """The lease outlasts the test, so only a release can make the successor the leader."""
    leader = programs.script(REPLICA, recipe, "600")
    eventually(lambda: state(leader) == "leading", 30)
    waiter = programs.script(REPLICA, recipe, "600")
    eventually(lambda: has_waiters(own_server), 30)
    waiter.process.send_signal(signal.SIGTERM)
    assert (waiter.wait(), waiter.lines) == (0, [])
    assert not has_waiters(own_server)

    successor = programs.recipe(f"{recipe}.py")
    eventually(lambda: has_waiters(own_server), 30)
    assert_exclusive(not successor.lines)
    assert own_server.admin().ttl("lock:leader") > 300
    leader.process.send_signal(signal.SIGTERM)
    eventually(lambda: state(successor) == "leading", 30)
    assert (leader.wait(), set(leader.lines)) == (0, {"leading"})
    successor.process.send_signal(signal.SIGTERM)
    assert (successor.wait(), set(successor.lines)) == (0, {"leading"})
    assert not own_server.admin().exists("lock:leader")


@pytest.mark.slow
def test_a_leader_steps_down_and_campaigns_again(recipe, own_server, programs):
    with proxy_before(own_server) as proxy:
        programs.use_server(proxy.url)
        replica = programs.script(REPLICA, recipe, "0.6")
        eventually(lambda: state(replica) == "leading", 30)

        own_server.admin().set("lock:leader", "another replica")
        eventually(lambda: state(replica) == "stepped down", 30)
        own_server.admin().delete("lock:leader")
        eventually(lambda: state(replica) == "leading", 30)

        proxy.refuse()
        proxy.cut()
        eventually(lambda: state(replica) == "stepped down", 30)
        proxy.accept()
        eventually(lambda: state(replica) == "leading", 30)

        proxy.refuse()
        proxy.cut()
        eventually(lambda: state(replica) == "stepped down", 30)
        replica.process.send_signal(signal.SIGTERM)
        assert replica.wait() == 0, replica.output
