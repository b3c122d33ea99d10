"""`run` passes signals on, ends as its command has ended, and shares the terminal."""

import os
import pty
import select
import shlex
import signal
import sys

import psutil
import pytest
import running
from running import RUN, TIMEOUT, WAITS, linux_only, suspend, wait_until

from aioredlock_c import sync

runs = running.runs
slow = pytest.mark.slow

# A parent and a child that print each signal. On SIGURG, the parent passes it on and both exit.
FAMILY = """
import os, signal
numbers = {signal.Signals["SIG" + name] for name in "INT QUIT WINCH TERM HUP USR1 USR2 URG".split()}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
child = os.fork()
if not child:
    os.write(1, b"ready\\n")
while (number := signal.sigwait(numbers)) != signal.SIGURG:
    os.write(1, f"{'parent' if child else 'child'} {signal.Signals(number).name}\\n".encode())
if child:
    os.kill(child, signal.SIGURG)
    os.wait()
"""


def test_each_signal_reaches_the_first_process_or_the_group_once(runs):
    run = runs.command([sys.executable, "-S", "-c", FAMILY]).ready()
    for name in "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2":
        run.send_signal(signal.Signals[name])
        assert run.line() == f"parent {name}"
    for name in "SIGINT", "SIGQUIT", "SIGWINCH":
        run.send_signal(signal.Signals[name])
        assert {run.line(), run.line()} == {f"parent {name}", f"child {name}"}
    assert runs.is_held()
    os.kill(run.children()[1], signal.SIGURG)
    assert run.result() == (0, "", "")


@pytest.mark.parametrize(
    ("name", "status"),
    [
        ("TERM", -15),
        ("KILL", 137),
        *(
            pytest.param(*case, marks=slow)
            for case in [("INT", -2), ("HUP", -1), ("PIPE", -13), ("QUIT", 131)]
        ),
    ],
)
def test_a_command_that_a_signal_ends(runs, name, status):
    """Its child would keep the lock for ten minutes unless it got SIGTERM."""
    assert runs.script(f"ulimit -c 0; sleep 600 & kill -{name} $$").result() == (status, "", "")
    assert not runs.is_held()


def test_after_a_request_to_stop_the_remaining_processes_get_sigterm(runs):
    run = runs.script("trap 'exit 7' TERM; (echo ready; exec sleep 600) & wait").ready()
    run.terminate()
    assert run.result() == (7, "", "")


@slow
@linux_only
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_also_ends_the_groups_that_a_script_has_started(runs, number):
    run = runs.script("timeout 600 sh -c 'echo ready; exec sleep 600'; echo not reached").ready()
    run.send_signal(number)
    assert run.result() == (-number, "", "")


@slow
def test_a_signal_reaches_background_children_when_the_first_process_has_ended(runs):
    run = runs.script("sleep 600 & echo $$")
    first = int(run.line())
    wait_until(lambda: not psutil.pid_exists(first))
    run.terminate()
    assert run.result() == (0, "", "")


@slow
def test_sigusr1_does_not_stop_background_children_that_ignore_it(runs):
    """The status is that of the first process, so it would not show that their work was cut short."""
    run = runs.script(f"exec 3<&0; (trap '' USR1; {WAITS}; echo done) <&3 & echo $$")
    first = int(min(run.line(), run.line()))  # the other line is "ready"
    wait_until(lambda: not psutil.pid_exists(first))
    run.send_signal(signal.SIGUSR1)
    runs.wait_for_renewal()  # the wrapper has handled the signal by then
    run.proceed()
    assert run.result() == (0, "done\n", "")


@slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_ends_a_suspended_command(runs, number):
    run = runs.script(WAITS).ready()
    suspend(run.children()[1])
    run.send_signal(number)
    assert run.result() == (-number, "", "")


@slow
def test_a_command_that_suspends_itself_without_a_terminal_is_resumed(runs):
    assert runs.script("kill -TSTP $$; echo resumed").result() == (0, "resumed\n", "")


@slow
def test_a_service_manager_signals_every_process(runs):
    run = runs.script(f"trap '' TERM; {WAITS}; exit 7").ready()
    for pid in run.members():
        os.kill(pid, signal.SIGTERM)
    run.proceed()
    assert run.result() == (7, "", "")


@pytest.mark.parametrize(
    ("number", "status"),
    [
        (signal.SIGINT, -2),
        pytest.param(signal.SIGQUIT, 131, marks=slow),
    ],
)
def test_a_signal_ends_the_wait(runs, number, status):
    with sync.Lock(runs.admin, runs.key):
        run = runs.script("echo ran")
        runs.wait_for_waiters(1)
        run.send_signal(number)
        assert run.result() == (status, "", "")


# A signal arrives during the last command before the start, and the client library swallows the cancellation.
SWALLOWS_A_CANCELLATION = """
import asyncio, contextlib, signal
from aioredlock_c import Lock
async def fence(self):
    signal.raise_signal(signal.SIGTERM)
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.Event().wait()
    return 1
Lock.fence = fence
"""


@slow
def test_a_signal_just_before_the_start_is_not_lost(runs):
    assert runs.patched(SWALLOWS_A_CANCELLATION, "echo ran").result() == (-15, "", "")


@slow
def test_ignored_signals_do_not_end_the_wait(runs):
    with sync.Lock(runs.admin, runs.key):
        run = runs.shell("trap '' HUP; exec RUN -- echo ran")  # as nohup does
        runs.wait_for_waiters(1)
        run.send_signal(signal.SIGHUP)
        run.send_signal(signal.SIGWINCH)
    assert run.result() == (0, "ran\n", "")


# ---- the terminal ----


class Terminal:
    """A shell script whose controlling terminal is a pseudo-terminal. RUN stands for `run NAME`."""

    ATTACH = "import fcntl, os, sys, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0); os.execvp('bash', sys.argv[1:])"

    def __init__(self, runs, ends, script):
        self._master, slave = ends
        self._output = ""
        script = script.replace("RUN", shlex.join([*RUN, runs.key]))
        command = [sys.executable, "-S", "-c", self.ATTACH, "bash", "-c", script]
        self.shell = runs.spawn(command, stdin=slave, stdout=slave, stderr=slave)

    def type(self, text):
        os.write(self._master, text.encode())

    def expect(self, text):
        """Wait for some output, and return what has preceded it."""
        while text not in self._output:
            assert select.select([self._master], [], [], TIMEOUT)[0], self._output
            self._output += os.read(self._master, 4096).decode()
        before, _, self._output = self._output.partition(text)
        return before

    def is_with_the_shell(self):
        return os.tcgetpgrp(self._master) == self.shell.pid


@pytest.fixture
def terminal(runs):
    ends = pty.openpty()
    yield lambda script: Terminal(runs, ends, script)
    for end in ends:
        os.close(end)


def test_ctrl_c_ends_the_command_and_the_calling_script(runs, terminal):
    # A shell as the command could lose a SIGINT that arrives between its `echo` and its next step.
    source = "import signal; signal.signal(2, signal.SIG_DFL); print('ready'); signal.pause()"
    tty = terminal(f'RUN -- {sys.executable} -S -c "{source}"; echo not reached')
    tty.expect("ready")
    tty.type("\x03")
    assert tty.shell.wait(TIMEOUT) == -signal.SIGINT and not runs.is_held()


@slow
def test_ctrl_c_arrives_once(runs, terminal):
    tty = terminal(f"exec RUN -- {sys.executable} -S -c {shlex.quote(FAMILY)}")
    tty.expect("ready")
    tty.type("\x03")
    tty.expect("SIGINT")
    tty.expect("SIGINT")
    tty.shell.send_signal(signal.SIGUSR1)
    assert "SIGINT" not in tty.expect("parent SIGUSR1")
    os.kill(tty.shell.children()[1], signal.SIGURG)
    assert tty.shell.wait(TIMEOUT) == 0


@slow
def test_the_terminal_is_lent_to_a_command_that_reads_and_ctrl_z_is_ignored(terminal):
    reads = "read a; echo got $a; read a; echo got $a; read a"
    tty = terminal(f"trap : INT; RUN -- sh -c '{reads}'; echo status $?; read b; echo back $b")
    tty.type("one\n")
    tty.expect("got one")
    assert not tty.is_with_the_shell()
    tty.type("\x1a")
    tty.expect("^Z")
    tty.type("two\n")
    tty.expect("got two")
    tty.type("\x03")
    tty.expect("status 130")
    tty.type("three\n")
    tty.expect("back three")
    assert tty.shell.wait(TIMEOUT) == 0


@slow
def test_ctrl_c_ends_the_calling_script_after_a_prompt(terminal):
    source = "import signal; signal.signal(2, signal.SIG_DFL); print('got', input()); signal.pause()"
    tty = terminal(f'RUN -- {sys.executable} -S -c "{source}"; echo not reached')
    tty.type("one\n")
    tty.expect("got one")
    tty.type("\x03")
    assert tty.shell.wait(TIMEOUT) == -signal.SIGINT


@slow
@linux_only
@pytest.mark.parametrize(
    "command",
    [
        "timeout 600 sh -c 'ASK; ASK'",
        "sh -c 'timeout 600 sh -c \"$0\"; eval \"$0\"' 'ASK'",
        "RUN --limit 1 -- sh -c 'ASK; ASK'",
    ],
    ids=["timeout", "two groups", "nested"],
)
def test_a_prompt_of_another_process_than_the_first(terminal, command):
    tty = terminal(f"RUN -- {command.replace('ASK', 'read a; echo got $a')}; read b; echo back $b")
    for line, reply in ("one", "got"), ("two", "got"), ("three", "back"):
        tty.type(f"{line}\n")
        tty.expect(f"{reply} {line}")
    assert tty.shell.wait(TIMEOUT) == 0


@slow
@linux_only
def test_a_prompt_under_a_nested_run_that_has_no_terminal_to_lend(terminal):
    """A script keeps the terminal at the start of a command without input."""
    tty = terminal("RUN -- RUN --limit 1 -- sh -c 'read a </dev/tty; echo got $a' </dev/null; true")
    tty.type("one\n")
    tty.expect("got one")
    assert tty.shell.wait(TIMEOUT) == 0


@slow
@linux_only
def test_a_child_that_suspends_itself_is_resumed(terminal):
    """An editor does that after Ctrl-Z, once it has restored the screen."""
    tty = terminal("RUN -- sh -c 'read a; sh -c \"kill -TSTP \\$\\$\"; echo got $a'")
    tty.type("one\n")
    tty.expect("got one")


@slow
def test_a_pager_gets_the_terminal_back(terminal):
    pager = "read first; read a </dev/tty; echo pager $a"
    tty = terminal(f"set -m; RUN -- sh -c 'read a; exec yes' | ({pager})")
    tty.type("one\ntwo\n")
    tty.expect("pager two")
    assert tty.shell.wait(TIMEOUT) == 0


@slow
def test_an_interactive_shell_keeps_its_job_control(runs, terminal):
    tty = terminal("HISTFILE= RUN -- bash --norc -i")
    tty.type("sh -c 'kill -TSTP $$; echo resumed $?'\n")
    tty.expect("Stopped")
    runs.wait_for_renewal()
    tty.type("echo still $((1 + 1)); fg; exit\n")
    assert "resumed 0" not in tty.expect("still 2")
    assert tty.shell.wait(TIMEOUT) == 0


@slow
def test_ctrl_z_does_not_suspend_the_wrapper(terminal):
    tty = terminal("set -m; RUN -- sh -c 'echo ready; exec sleep 600'; echo status $?")
    tty.expect("ready")
    tty.type("\x1a")
    tty.expect("^Z")
    psutil.Process(tty.shell.pid).children()[0].send_signal(signal.SIGUSR1)
    tty.expect(f"status {128 + signal.SIGUSR1}")


@slow
def test_a_background_job_gets_the_terminal_only_after_fg(runs, terminal):
    tty = terminal("set -m; RUN -- sh -c 'echo ready; read a; echo got $a' & read b; echo shell $b; fg")
    tty.expect("ready")
    runs.wait_for_renewal()  # by then, the wrapper has failed to lend the terminal
    tty.type("one\n")
    tty.expect("shell one")
    tty.type("two\n")
    tty.expect("got two")
    assert tty.shell.wait(TIMEOUT) == 0


# Like openssl and top, this command is not suspended if it uses the terminal from the background.
CANNOT_ASK = """sh -c 'trap "" TTIN TTOU; read a </dev/tty; echo got $a'"""


@pytest.mark.parametrize(
    "line",
    [
        f"echo $(RUN -- {CANNOT_ASK})",
        *(
            pytest.param(each, marks=slow)
            for each in (
                f"set -m; RUN -- {CANNOT_ASK} </dev/null",
                f"set -m; RUN -- {CANNOT_ASK} | cat",
                "trap '' TTIN TTOU; echo got $(RUN -- head -1 | cat)",
            )
        ),
    ],
)
def test_a_command_that_ignores_sigttin_gets_the_terminal(terminal, line):
    tty = terminal(f"{line}; read b; echo back $b")
    tty.type("one\ntwo\n")
    assert "got one" in tty.expect("back ")
    assert tty.expect("\r\n") == "two"


@slow
@linux_only
@pytest.mark.parametrize(
    "line", ["RUN -- yes | PAGER", "set -m; (RUN -- yes | PAGER; true)", "set -m; (RUN -- yes; true) | PAGER"]
)
def test_a_pager_does_not_suspend_a_calling_script(terminal, line):
    tty = terminal(
        line.replace("PAGER", "(read first; read a </dev/tty; echo pager $a)") + "; echo status $?"
    )
    tty.type("one\n")
    assert "pager one" in tty.expect("status ")
    assert tty.expect("\r\n") == "0"


@slow
def test_a_script_keeps_the_terminal_beside_its_background_job(terminal):
    tty = terminal("RUN -- sh -c 'echo ready; exec sleep 600' & read b; kill $!; wait")
    tty.expect("ready")
    assert tty.is_with_the_shell()
    tty.type("\n")
    assert tty.shell.wait(TIMEOUT) == 0


@slow
def test_an_orphan_that_ends_before_the_command_changes_nothing(terminal):
    """The wrapper adopts the orphan, and must not take it for the command or for the witness."""
    script = (
        "orphan=$(sleep 600 >&- & echo $!); kill $orphan; while kill -0 $orphan; do sleep 0.05; done; exit 3"
    )
    assert terminal(f"exec RUN -- sh -c '{script}'").shell.wait(TIMEOUT) == 3


@slow
def test_without_ctrl_c_the_processes_that_the_command_has_left_go_on(runs, terminal, tmp_path):
    child = f"echo ready; until [ -e {tmp_path}/end ]; do sleep 0.05; done; echo done"
    tty = terminal(f"RUN -- sh -c '({child}) &'; echo status $?")
    tty.expect("ready")
    runs.wait_for_renewal()  # the first process and the witness have ended by then
    (tmp_path / "end").touch()
    assert "done" in tty.expect("status 0")


@slow
def test_ctrl_c_ends_the_processes_that_the_command_has_left(runs, terminal):
    tty = terminal("exec RUN -- sh -c '(echo ready; exec sleep 600) & exit 3'")
    tty.expect("ready")
    wait_until(tty.is_with_the_shell)
    tty.type("\x03")
    assert tty.shell.wait(TIMEOUT) == 3 and not runs.is_held()


@slow
def test_ctrl_c_reaches_the_caller_even_if_the_command_handles_it(runs, terminal):
    job = """sh -c 'trap "exit 1" INT; (echo ready; exec sleep 600) & wait'"""
    tty = terminal(f"trap 'echo caller interrupted' INT; RUN -- {job}; echo status $?")
    tty.expect("ready")
    assert not tty.is_with_the_shell()
    tty.type("\x03")
    assert "caller interrupted" in tty.expect("status 1") and not runs.is_held()


@slow
@linux_only
@pytest.mark.parametrize("command", ["sh -c 'kill -INT $$'", "timeout -s INT 0.1 sleep 600"])
def test_a_sigint_that_is_no_ctrl_c_does_not_reach_the_caller(terminal, command):
    tty = terminal(f"trap 'echo caller interrupted' INT; RUN -- {command}; echo status $?")
    assert "caller interrupted" not in tty.expect("status 1")


@slow
@linux_only
def test_a_prompt_that_cannot_ask_keeps_the_terminal_in_a_pipeline(terminal):
    prompt = "trap 'echo disturbed; exit' TTIN; read first; read a </dev/tty; echo got $a"
    tty = terminal(f"set -m; RUN -- yes | sh -c {shlex.quote(prompt)}; echo status")
    tty.type("one\n")
    assert "got one" in tty.expect("status")


@slow
def test_the_terminal_returns_to_the_caller_of_a_killed_wrapper(runs, terminal):
    tty = terminal("RUN -- sh -c 'kill -KILL $PPID; exec sleep 600'; echo status $?; exec sleep 600")
    tty.expect("status 137")
    wait_until(tty.is_with_the_shell)
    tty.shell.kill()
    runs.admin.delete(runs.key)
