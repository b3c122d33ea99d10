"""The witness: an idle process in the command's group, which notes whether the terminal has sent Ctrl-C to that group.

While the command has the terminal, Ctrl-C reaches neither the wrapper nor a calling script or the rest of a pipeline.
The exit status does not reveal it, because a command may handle the signal.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterable
from contextlib import suppress

from .processes import fork, kill
from .terminal import foreground, resume_in_foreground

if sys.platform == "win32":
    raise ImportError("Windows cannot fork")

KEY_SIGNALS = {signal.SIGINT, signal.SIGQUIT}
SENT_BY_PROCESS = 64  # added to the witness's exit status if the signal has not come from the terminal


class Witness:
    """The wrapper's side of the witness. Creating it forks the process.

    Args:
        group: The command's process group.
        pipes: The wrapper's pipes to its other children, which the witness must not keep open.

    Attributes:
        pid: The process ID. Its exit status is one of KEY_SIGNALS if the group has received that signal.
    """

    def __init__(self, group: int, pipes: Iterable[int]) -> None:
        own_group = os.getpgrp()
        self.pid, self._pipe = fork(lambda pipe: _watch(pipe, pipes, own_group))
        os.setpgid(self.pid, group)

    def dismiss(self) -> None:
        """Make the process exit. Until then it keeps the lock, like any member of the group."""
        with suppress(BrokenPipeError), open(self._pipe, "wb", buffering=0) as pipe:
            pipe.write(b"\n")
            kill(self.pid, signal.SIGCONT)  # it may be suspended


def _watch(pipe: int, other_pipes: Iterable[int], wrappers_group: int) -> int:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    for each in other_pipes:
        os.close(each)
    if not os.read(pipe, 1) and foreground() == os.getpgrp():  # the wrapper was killed
        resume_in_foreground(wrappers_group)
    number: int = min(signal.sigpending() & KEY_SIGNALS, default=0)
    if sys.platform == "linux" and number and signal.sigwaitinfo({number}).si_pid != 0:
        number += SENT_BY_PROCESS
    return number
