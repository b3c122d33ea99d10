"""The leader election recipes."""

import collections
import contextlib
import re
import signal
import subprocess
import threading
from datetime import datetime, timedelta, timezone

import pytest
from redis import Redis
from support import fixtures, pages
from support.exclusion import assert_exclusive
from support.proxied import proxy_before
from support.released import ROOT, build_release
from support.waiting import HANG_TIMEOUT, eventually

from aioredlock_c import Lock, LockLostError, sync

own_server, programs = fixtures.own_server, fixtures.programs

both_recipes = pytest.mark.parametrize(
    "recipe", [pytest.param("leader", marks=fixtures.needs_cancel), "leader_sync"]
)

REPLICA = """
import asyncio, importlib, sys
from aioredlock_c import run_as_leader
recipe, lease = importlib.import_module(sys.argv[1]), float(sys.argv[2])
recipe.LEASE, recipe.STEP = lease, 0.05
recipe.run_as_leader = lambda *given, **options: run_as_leader(*given, **options | dict(lease=lease, interval=0.05))
if coroutine := recipe.main():
    asyncio.run(coroutine)
"""


def has_waiters(server):
    return server.admin().type("lock:leader:arl-queue") == "list"  # a string only marks a polling client


def state(replica):
    """Return "leading" or "stepped down", whichever the replica has reported last."""
    # In an outage, the margin of ensure_held() ends the work before the lock is lost.
    stepped_down = r"lock 'lock:leader' was lost|\S+LockLostError: "
    if "leader_sync" in replica.process.args:
        stepped_down = "stepped down"
    states = [
        line if line == "leading" else "stepped down"
        for line in replica.lines
        if line == "leading" or re.match(stepped_down, line)
    ]
    return states[-1] if states else None


@pytest.mark.slow
@pytest.mark.mutual_exclusion
@both_recipes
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
@both_recipes
def test_a_leader_steps_down_and_campaigns_again(recipe, own_server, programs):
    with proxy_before(own_server) as proxy:
        programs.use_server(proxy.url)
        replica = programs.script(REPLICA, recipe, "4")  # four times the argument of ensure_held()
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


@pytest.mark.slow
@pytest.mark.mutual_exclusion
@fixtures.needs_cancel
def test_the_recipe_of_0_9_shares_its_key_with_run_as_leader(own_server, programs, tmp_path):
    (folder := tmp_path / "earlier").mkdir()
    build_release("4382a17", folder)
    page = subprocess.check_output(
        ["git", "show", "4382a17:docs/recipes/leader-election.md"], cwd=ROOT, text=True
    )
    code = pages.redirected(re.search(r"(?s)# leader\.py.*?(?=```)", page)[0], own_server.url)
    check = "import aioredlock_c\nassert aioredlock_c.__version__ == '0.9.0'\n"
    earlier = f"import sys\nsys.path.insert(0, {str(folder)!r})\n{check}{code}"

    leader = programs.script(earlier)
    eventually(lambda: state(leader) == "leading", 30)
    for source in programs.source_of("leader.py"), earlier:
        successor = programs.script(source)
        eventually(lambda successor=successor: has_waiters(own_server) or state(successor), 30)
        assert_exclusive(not state(successor))
        leader.process.terminate()
        assert leader.wait() == 0
        leader = successor
        eventually(lambda leader=leader: state(leader) == "leading", 30)


@pytest.mark.slow
@pytest.mark.wall_clock
@pytest.mark.parametrize("name", ["leader.py", "leader_app.py"])
def test_a_leader_begins_no_write_in_the_last_second_of_its_lease(run, any_server, key, name, capsys):
    async def main(client):
        async with Lock(client, key, lease=0.9) as lock:
            with pytest.raises(LockLostError):
                await recipe.work(lock)

    recipe = pages.imported(name, any_server.url)
    run(main, any_server)
    assert "leading" not in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.wall_clock
def test_two_schedulers_run_a_locked_job_once_for_each_tick(own_server):
    from apscheduler.events import EVENT_JOB_EXECUTED
    from apscheduler.schedulers.background import BackgroundScheduler

    (example,) = (block.code for block in pages.snippets() if block.anchor == "run-a-python-job-on-one-host")
    source = example.partition("print(")[0].replace("at_least=300", "at_least=1")
    results, turn = collections.defaultdict(list), threading.Lock()
    start = datetime.now(timezone.utc) + timedelta(seconds=1)

    def in_turn(job):
        with turn:  # the calls never overlap, so the job's lock alone would let both run
            return job()

    def record(event):
        results[event.scheduled_run_time].append(event.retval)

    with contextlib.ExitStack() as stack:
        for _ in range(2):
            names = {"redis": stack.enter_context(Redis.from_url(own_server.url)), "locked": sync.locked}
            exec(source, names)
            scheduler = BackgroundScheduler(timezone=timezone.utc)
            scheduler.add_job(in_turn, "cron", [names["send_digest"]], second="*/3", start_date=start)
            scheduler.add_listener(record, EVENT_JOB_EXECUTED)
            scheduler.start()
            stack.callback(scheduler.shutdown)
        eventually(lambda: len(results) > 3, HANG_TIMEOUT)
    assert [sorted(results[tick]) for tick in sorted(results)[:3]] == [["sent", "skipped"]] * 3
