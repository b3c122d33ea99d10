"""Lend the controlling terminal to the command.

Only the foreground process group can read from a terminal, and only that group gets Ctrl-C. The command therefore
becomes that group only when it needs to. Until then, a pager or a calling script keeps the terminal.
"""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress

from .processes import kill

if sys.platform == "win32":
    raise ImportError("Windows has no foreground process groups")


def ignore_job_control() -> None:
    """Keep the terminal from suspending this process, whose renewals would stop. `take_back` needs this too."""
    for number in signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU:
        signal.signal(number, signal.SIG_IGN)


def lend(group: int) -> bool:
    """Put a group in the foreground if this process is there. Return whether that has happened."""
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        if os.tcgetpgrp(terminal.fileno()) == os.getpgrp():
            os.tcsetpgrp(terminal.fileno(), group)
            return True
    return False


def take_back() -> None:
    """Put this process in the foreground, unless a running group such as the user's shell is there."""
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        if not kill(-os.tcgetpgrp(terminal.fileno()), 0):
            os.tcsetpgrp(terminal.fileno(), os.getpgrp())
