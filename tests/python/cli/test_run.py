"""`run` passes arguments, streams and exit statuses through, and holds the right lock."""

import os
import signal
import socket
import sys

import psutil
import pytest
import running
from running import RUN, WAITS, is_running, linux_only, wait_until
from support.clusters import call
from support.servers import HOST, running_server

from aioredlock_c import Redisson, sync

runs = running.runs
slow = pytest.mark.slow


def test_arguments_reach_the_command_unchanged(runs):
    arguments = ["a b", "", "$HOME;*", "--", "--url", "-h", "'\"\\", "\udcff"]
    result = runs.command(["printf", "[%s]", *arguments]).result()
    assert result == (0, "".join(f"[{each}]" for each in arguments), "")


def test_a_loss_is_reported_once(runs):
    run = runs.script(WAITS).ready()
    runs.admin.delete(runs.key)
    run.proceed()
    status, _, err = run.result()
    assert (status, err.count("was lost")) == (125, 1)


def test_the_command_holds_the_lock_and_gets_its_key_and_fencing_token(runs):
    run = runs.script(f'{WAITS}; echo "$AIOREDLOCK_KEY $AIOREDLOCK_FENCE"; exit 3').ready()
    assert not sync.Lock(runs.admin, runs.key).acquire(blocking=False)
    run.proceed()
    assert run.result() == (3, f"{runs.key} {runs.admin.get(f'{runs.key}:arl-fence')}\n", "")
    assert not runs.is_held()


@slow
@pytest.mark.parametrize(("prefix", "status"), [("redisson:", 75), ("", 0)])
def test_only_the_full_key_excludes_a_redisson(runs, run, any_server, prefix, status):
    async def main(redis):
        async with Redisson(redis, key=runs.key, ex=60, required=True):
            assert runs.spawn([*RUN, prefix + runs.key, "--wait", "0", "--", "true"]).result()[0] == status

    run(main, any_server)


def who(runs):
    return runs.spawn([sys.executable, "-m", "aioredlock_c", "who", runs.key]).result()


@pytest.mark.parametrize("options", [(), ("--limit", 2)], ids=["lock", "permit"])
def test_a_label_names_the_holder(runs, options):
    run = runs.script(WAITS, "--label", "digest", *options).ready()
    assert who(runs)[:2] == (0, f"{socket.gethostname()}:{run.pid}:digest\n")
    run.proceed()
    assert run.result() == (0, "", "")


def test_only_the_write_lock_inside_the_command_waits_for_readers(runs):
    source = (
        "import os, sys, redis, aioredlock_c.sync as sync\n"
        "client = redis.Redis.from_url(os.environ['AIOREDLOCK_URL'])\n"
        "with sync.ReadWriteLock(client, sys.argv[1]).write: print('wrote')"
    )
    with sync.ReadWriteLock(runs.admin, runs.key).read:
        assert runs.script("echo ran", "--wait", 0).result() == (0, "ran\n", "")
        writer = runs.spawn([sys.executable, "-c", source, runs.key])
        wait_until(lambda: runs.admin.keys(f"{runs.key}:arl-readers:*:arl-queue"))
    assert writer.result() == (0, "wrote\n", "")


def test_a_label_shows_who_started_a_job_last(runs):
    run = runs.script("true", "--label", "digest", "--at-least", "10m")
    assert run.result() == (0, "", "")
    assert f"; {socket.gethostname()}:{run.pid}:digest started it last" in who(runs)[2]
    assert runs.admin.delete(f"{runs.key}:arl-at-least")


@pytest.mark.parametrize(
    "label", ["", "Zq b", "Zq\n", "Zq\udcff", "Zq" * 100], ids=["empty", "space", "newline", "binary", "long"]
)
def test_a_bad_label_is_refused_without_quoting_it(runs, label):
    status, out, err = runs.script("echo started", "--label", label).result()
    assert (status, out) == (2, "") and "--label must be" in err and "Zq" not in err


def test_a_pipeline(runs):
    """`yes` must die of SIGPIPE without a message, although Python ignores that signal."""
    line = 'echo in | RUN -- sh -c "cat; exec yes" | head -n 2; echo "${PIPESTATUS[@]}"'
    assert runs.shell(line).result() == (0, "in\ny\n0 141 0\n", "")


@slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_the_command_inherits_what_it_would_without_the_wrapper(runs):
    show = "sh -c 'grep ^Sig[BI] /proc/self/status; ls /proc/self/fd' 7</dev/null"
    _, out, err = runs.shell(f"trap '' HUP; {show}; echo; RUN -- {show}").result()
    direct, wrapped = out.split("\n\n")
    assert (wrapped, err) == (direct + "\n", "")


@linux_only
@pytest.mark.parametrize(
    "locale", [{}, *(pytest.param({"LC_CTYPE": each}, marks=slow) for each in ("C", "", "C.UTF-8"))], ids=str
)
def test_the_command_gets_the_callers_environment(runs, locale):
    runs.env = {
        name: value for name, value in runs.env.items() if not name.startswith(("LC_", "LANG"))
    } | locale
    seen = dict(each.split("=", 1) for each in runs.command(["env", "-0"]).result()[1].split("\0")[:-1])
    del seen["AIOREDLOCK_KEY"], seen["AIOREDLOCK_FENCE"]
    assert seen == runs.env


@slow
@pytest.mark.parametrize("setup", ["exec <&- >&- 2>&-", "trap '' CHLD"])
def test_an_unusual_caller(runs, setup):
    assert runs.shell(f"{setup}; exec RUN -- sh -c 'exit 3'").result() == (3, "", "")


@pytest.mark.parametrize(
    ("mode", "status", "advice"),
    [(None, 127, "PATH"), (0o755, 126, "#!/bin/sh")],
)
def test_a_command_that_cannot_run(runs, tmp_path, mode, status, advice):
    path = tmp_path / "PASSWORD=Zq1"
    if mode is not None:
        path.write_text("echo a shell ran this\n")
        path.chmod(mode)
    code, out, err = runs.command([str(path)]).result()
    assert (code, out) == (status, "") and advice in err and "Zq1" not in err
    assert not runs.is_held()


@pytest.mark.parametrize(
    ("word", "shown"),
    [
        ("nosuch", "'nosuch'"),
        pytest.param("redis://:Zq1@host", "COMMAND", marks=slow),
        pytest.param("mysql -pZq1", "COMMAND", marks=slow),
    ],
)
def test_a_missing_program_is_named_unless_it_may_contain_a_password(runs, word, shown):
    status, _, err = runs.command([word]).result()
    assert status == 127 and f"cannot run {shown}: " in err and "Zq1" not in err


# ---- waiting ----


@pytest.mark.parametrize(
    ("options", "status"),
    [
        ("--wait 0.1", 75),
        ("--wait 0 --busy-status 0", 0),
    ],
)
def test_a_busy_lock(runs, options, status):
    with sync.Lock(runs.admin, runs.key):
        result = runs.script("echo ran", *options.split()).result()
    message = f"aioredlock-c: the command was not run: '{runs.key}' is in use\n"
    assert result == (status, "", message if status else "")


@slow
def test_a_closed_stderr_does_not_change_the_status(runs):
    with sync.Lock(runs.admin, runs.key):
        run = runs.script("true", "--wait", 0, "--busy-status", 9)
        run.stderr.close()
        assert run.wait(60) == 9


@pytest.mark.mutual_exclusion
def test_a_waiter_starts_after_the_release(runs):
    with sync.Lock(runs.admin, runs.key) as lock:
        run = runs.script("echo $AIOREDLOCK_FENCE")
        runs.wait_for_waiters(1)
        fence = lock.fence()
    assert int(run.result()[1]) > fence


@slow
@pytest.mark.mutual_exclusion
def test_contending_commands_never_overlap(runs, tmp_path):
    script = (
        f"mkdir {tmp_path}/in && echo $AIOREDLOCK_FENCE >>{tmp_path}/log && sleep 0.1 && rmdir {tmp_path}/in"
    )
    assert [run.result()[0] for run in [runs.script(script) for _ in range(3)]] == [0] * 3
    fences = [int(each) for each in (tmp_path / "log").read_text().split()]
    assert fences == sorted(set(fences)) and len(fences) == 3


@slow
def test_limit(runs):
    holders = [runs.script(f"{WAITS}; echo $AIOREDLOCK_KEY", "--limit", 2).ready() for _ in range(2)]
    assert runs.script("echo ran", "--limit", 2, "--wait", 0).result()[:2] == (75, "")
    for run in holders:
        run.proceed()
    assert {run.result() for run in holders} == {(0, f"{runs.key}:permit-{n}\n", "") for n in (1, 2)}


# ---- --at-least ----


@slow
def test_four_hosts_run_each_tick_of_a_schedule_once(runs):
    options = "--at-least", 600, "--busy-status", 0
    for _ in range(2):
        results = [run.result() for run in [runs.script("echo ran", *options) for _ in range(3)]]
        results.append(runs.script("echo ran", *options).result())  # this host's clock is late
        assert sorted(results) == [(0, "", "")] * 3 + [(0, "ran\n", "")]
        assert not runs.is_held() and runs.admin.pttl(f"{runs.key}:arl-at-least") > 400_000
        runs.admin.delete(f"{runs.key}:arl-at-least")  # the time until the next tick passes


@slow
def test_at_least_is_shared_with_the_decorator(runs):
    job = sync.locked(runs.admin, runs.key, skip=True, default="skipped", at_least=600)(lambda: "ran")
    assert runs.script("exit 1", "--at-least", 600).result() == (1, "", "")
    assert job() == "skipped"
    runs.admin.delete(f"{runs.key}:arl-at-least")
    assert job() == "ran"
    status, out, err = runs.script("echo ran", "--at-least", 600, "--wait", 600).result()
    assert (status, out) == (75, "") and "--at-least" in err and f"'{runs.key}:arl-at-least'" in err
    runs.admin.delete(f"{runs.key}:arl-at-least")


@slow
@pytest.mark.wall_clock
def test_a_command_can_outlast_at_least(runs):
    run = runs.script(WAITS, "--at-least", 0.5).ready()
    wait_until(lambda: not runs.admin.exists(f"{runs.key}:arl-at-least"))
    assert runs.script("echo ran", "--at-least", 0.5).result()[:2] == (75, "")
    run.proceed()
    assert run.result() == (0, "", "")


# ---- children that fork ----


def test_a_background_child_keeps_the_lock(runs):
    run = runs.script(f"exec 3<&0; ( ({WAITS}; echo done) <&3 & ) & echo $$; exit 4")
    first = int(min(run.line(), run.line()))  # the other line is "ready"
    wait_until(lambda: not psutil.pid_exists(first))
    assert runs.is_held()
    run.proceed()
    assert run.result() == (4, "done\n", "")


@slow
def test_a_chain_of_short_lived_children_keeps_the_lock(runs):
    source = "import os\nfor _ in range(200):\n    if os.fork(): os._exit(0)\nprint('done')"
    assert runs.command([sys.executable, "-S", "-c", source]).result() == (0, "done\n", "")


@linux_only
def test_a_background_child_in_another_group_keeps_the_lock(runs):
    run = runs.script("timeout 600 sh -c 'sleep 0.5; echo done' & exit 4")
    assert run.wait(running.TIMEOUT) == 4 and not run.members()
    assert run.result() == (4, "done\n", "")


@slow
@linux_only
def test_a_killed_script_does_not_leave_its_other_groups_running(runs):
    run = runs.script("timeout 600 sh -c 'echo ready; exec sleep 600'; echo not reached").ready()
    os.kill(run.children()[1], signal.SIGKILL)
    assert run.wait(running.TIMEOUT) == 137 and not run.members()


@slow
@linux_only
def test_a_child_that_the_wrapper_has_inherited_is_left_alone(runs):
    run = runs.shell("set -m; sleep 600 >&- 2>&- & echo $!; exec RUN -- true")
    status, out, _ = run.result()
    assert status == 0 and is_running(int(out))
    os.kill(int(out), signal.SIGKILL)


@slow
@linux_only
def test_a_forwarded_signal_does_not_make_a_daemon_keep_the_lock(runs):
    daemon = "setsid sh -c 'echo $$; exec sleep 60 >&- 2>&-'"
    run = runs.script(f"trap 'exit 3' USR1; {daemon} & wait")
    pid = int(run.line())
    try:
        run.send_signal(signal.SIGUSR1)
        assert run.result() == (3, "", "") and is_running(pid)
    finally:
        os.kill(pid, signal.SIGKILL)


def test_a_daemon_does_not_keep_the_lock(runs):
    source = (
        "from subprocess import *\n"
        "print(Popen(['sleep', '60'], start_new_session=True, stdout=DEVNULL, stderr=DEVNULL).pid)"
    )
    status, out, _ = runs.command([sys.executable, "-S", "-c", source]).result()
    daemon = int(out)
    assert is_running(daemon)
    os.kill(daemon, signal.SIGKILL)
    wait_until(lambda: not is_running(daemon))
    assert status == 0 and not runs.is_held()


@slow
@pytest.mark.skipif(sys.platform != "linux", reason="uses prctl")
def test_a_zombie_does_not_keep_the_lock(runs):
    """The parent adopts orphans and never collects them, as process 1 of a container may."""
    parent = (
        "import ctypes, subprocess, sys\n"
        "ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)  # PR_SET_CHILD_SUBREAPER\n"
        "print(subprocess.call(sys.argv[1:]))"
    )
    line = f"{sys.executable} -S -c '{parent}' RUN -- sh -c 'sleep 0.1 & exit 4'"
    assert runs.shell(line).result() == (0, "4\n", "")


# ---- servers ----


@slow
def test_the_documented_permissions_and_a_wrong_password(runs, any_server):
    with running_server(any_server.kind) as server:
        rules = f"on >Zq1-right resetchannels -@all ~{runs.key}* +set +get +del +pexpire +pttl +eval +evalsha"

        def run_as(password):
            return runs.script("echo ran", "--url", f"redis://u:{password}@{HOST}:{server.port}").result()

        call(server, "ACL SETUSER", "u", *rules.split())
        for password in "Zq1-wrong", "Zq1-right":  # the second lacks +time
            status, out, err = run_as(password)
            assert (status, out) == (69, "") and f"redis://{HOST}:{server.port}: " in err and "Zq1" not in err
        assert "ACL LOG" in err and "aioredlock-c check" in err
        call(server, "ACL SETUSER", "u", "+time")
        assert run_as("Zq1-right")[:2] == (0, "ran\n")


@slow
def test_a_cluster(runs, any_server):
    with running_server(any_server.kind, "--cluster-enabled", "yes") as node:
        call(node, "CLUSTER ADDSLOTS", *range(16384))
        wait_until(lambda: "cluster_state:ok" in call(node, "CLUSTER INFO"))
        status, out, err = runs.script("echo $AIOREDLOCK_FENCE", "--url", node.url).result()
        assert (status, out, err) == (0, f"{node.admin().get(f'{{{runs.key}}}:arl-fence')}\n", "")
        status, out, err = runs.script("echo ran", "--url", node.unix_url).result()
        assert (status, out) == (69, "") and "Unix socket" in err
