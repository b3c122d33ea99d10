"""The guard: a process that stops the command when the wrapper's last deadline passes or its pipe closes.

A timer in the wrapper would not fire after SIGKILL or SIGSTOP. Deadlines are by `clock.monotonic()`, the clock of
leases, which all processes share and which includes system sleep.
"""

from __future__ import annotations

import functools
import math
import os
import select
import signal
import struct
import sys
from contextlib import suppress

from ..._compat import clock
from .descendants import Root
from .outcome import report
from .processes import ProcessGroups, fork

if sys.platform == "win32":
    raise ImportError("Windows cannot fork")

# The guard's exit statuses. Any other means that it has failed or was killed.
ENDED_IN_TIME, OVERRAN = 0, 1
MAX_SLEEP = 0.2  # seconds; the timeout of select() does not count system sleep

_MESSAGE = struct.Struct("dq")  # the time for SIGTERM, and one process group
_TRIGGER = 0  # in place of a group: the wrapper is about to close the pipe, and has not been killed
_MAX_READ = 4096 * _MESSAGE.size


class Guard:
    """The wrapper's side of the guard. Creating it forks the process.

    Args:
        root: The wrapper.
        kill_delay: The seconds from SIGTERM to SIGKILL.

    Attributes:
        pid: The guard's process ID.
        pipe: The file through which the guard gets its deadlines.
    """

    def __init__(self, root: Root, kill_delay: float) -> None:
        self.pid, pipe = fork(functools.partial(_watch, root=root, kill_delay=kill_delay))
        os.set_blocking(pipe, False)
        self.pipe = open(pipe, "wb", buffering=0)

    def allow(self, groups: ProcessGroups, until: float) -> None:
        """Let the groups run until that time. If the guard has begun to stop them, this has no effect."""
        # A suspended guard lets the pipe fill up. Messages are then dropped, which can only make it act early.
        with suppress(BrokenPipeError):
            for group in groups.ids:
                self.pipe.write(_MESSAGE.pack(until, group))

    def trigger(self) -> None:
        """Make the guard stop whatever still runs, and exit."""
        with suppress(BrokenPipeError), self.pipe:
            self.pipe.write(_MESSAGE.pack(0, _TRIGGER))


def _watch(pipe: int, root: Root, kill_delay: float) -> int:
    # A service manager signals all three processes, and the guard must outlast the command.
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    root = root.without(os.getpid())
    groups, stop_at = ProcessGroups(root), math.inf
    is_triggered = is_abandoned = False
    while not is_triggered and not is_abandoned:
        if (left := stop_at - clock.monotonic()) < 2 * MAX_SLEEP:
            groups.update(0)  # the wrapper may be suspended, and then reports no new groups
        else:
            groups = ProcessGroups(root, groups.ids)  # the IDs that an old walk has found can be reused
        if select.select([pipe], [], [], min(max(left, 0), MAX_SLEEP))[0]:
            is_abandoned = not (data := os.read(pipe, _MAX_READ))
            for until, group in _MESSAGE.iter_unpack(data):
                if group == _TRIGGER:
                    is_triggered = True
                else:
                    stop_at = until
                    groups.ids.add(group)
            groups.forget_ended()
        elif left <= 0:
            break
    if stop_at == math.inf:  # the command has not started
        return ENDED_IN_TIME
    now = clock.monotonic()
    if is_abandoned:
        # No process of ours adopts orphans any more, so a group that has begun since the last message can be found
        # only before SIGTERM ends its parent. The wait uses time that the lease has to spare.
        groups.update(min(max(stop_at - now, 0), kill_delay / 4, MAX_SLEEP))
    if not is_triggered:
        groups.ids |= groups.found.attached
    was_running = groups.stop(kill_at=min(stop_at, now) + kill_delay)
    if was_running and is_abandoned:  # only now, because a write to stderr can block
        report("the command was stopped because run was killed; the lock stays until its lease ends")
    # If the guard was suspended until after the time for SIGKILL, the command may have run without its lock.
    return OVERRAN if was_running or now >= stop_at + kill_delay else ENDED_IN_TIME
