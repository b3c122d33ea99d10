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
from .processes import ProcessGroups, fork

if sys.platform == "win32":
    raise ImportError("Windows cannot fork")

# The guard's exit statuses. Any other means that it has failed or was killed.
ENDED_IN_TIME, OVERRAN = 0, 1
MAX_SLEEP = 0.2  # seconds; the timeout of select() does not count system sleep

_MESSAGE = struct.Struct("dq")  # the time for SIGTERM, and one process group
_MAX_READ = 4096 * _MESSAGE.size


class Guard:
    """The wrapper's side of the guard. Creating it forks the process.

    Args:
        kill_delay: The seconds from SIGTERM to SIGKILL.

    Attributes:
        pid: The guard's process ID.
    """

    def __init__(self, kill_delay: float) -> None:
        self.pid, pipe = fork(functools.partial(_watch, kill_delay=kill_delay))
        os.set_blocking(pipe, False)
        self._pipe = open(pipe, "wb", buffering=0)

    def allow(self, groups: ProcessGroups, until: float) -> None:
        """Let the groups run until that time. If the guard has begun to stop them, this has no effect."""
        # A suspended guard lets the pipe fill up. Messages are then dropped, which can only make it act early.
        with suppress(BrokenPipeError):
            for group in groups.ids:
                self._pipe.write(_MESSAGE.pack(until, group))

    def trigger(self) -> None:
        """Make the guard stop whatever still runs, and exit."""
        self._pipe.close()


def _watch(pipe: int, kill_delay: float) -> int:
    # A service manager signals all three processes, and the guard must outlast the command.
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    groups, stop_at = ProcessGroups(), math.inf
    while True:
        left = stop_at - clock.monotonic()
        if select.select([pipe], [], [], min(max(left, 0), MAX_SLEEP))[0]:
            if not (data := os.read(pipe, _MAX_READ)):
                break
            for until, group in _MESSAGE.iter_unpack(data):
                stop_at = until
                groups.ids.add(group)
            groups.forget_ended()
        elif left <= 0:
            break
    if groups.is_running():
        groups.stop(kill_at=min(stop_at, clock.monotonic()) + kill_delay)
        return OVERRAN
    # If the guard was suspended until after the time for SIGKILL, the command may have run without its lock.
    return ENDED_IN_TIME if clock.monotonic() < stop_at + kill_delay else OVERRAN
