"""Lend the controlling terminal to the command.

Only the foreground process group can read from a terminal, and only that group gets Ctrl-C. The command becomes that
group at its start. Afterwards, the terminal goes to whichever side asks for it: the command, or a pager.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Set
from contextlib import suppress

from .descendants import script_runs_other_commands
from .processes import kill

if sys.platform == "win32":
    raise ImportError("Windows has no foreground process groups")

# A process that uses the terminal from the background causes one of these for its whole group.
REQUESTS = {signal.SIGTTIN, signal.SIGTTOU}


class Terminal:
    """The wrapper's terminal, if it has one. Create it after the forks and before the first thread.

    Attributes:
        was_lent: Whether the command has had the terminal at any time.
    """

    def __init__(self) -> None:
        # These signals must not suspend the wrapper, whose renewals would stop. Unlike ignored signals, blocked ones
        # stay pending, and so reveal that another process of the wrapper's group needs the terminal.
        signal.pthread_sigmask(signal.SIG_BLOCK, REQUESTS)
        self._borrower: int | None = None
        self.was_lent = False
        self._may_offer = _foreground() is not None and not _caller_needs_terminal()

    def offer(self, group: int) -> None:
        """Lend the terminal at the start, because a command that handles or ignores REQUESTS cannot ask for it."""
        if self._may_offer:
            self.lend(group, set())

    def lend(self, group: int, holders: Set[int]) -> bool:
        """Put a group in the foreground and resume it, if the wrapper or one of `holders` is there.

        Returns:
            Whether that has happened. If the wrapper is a background job, it can happen only after `fg`.
        """
        if _foreground() not in {os.getpgrp(), *holders} or not _resume_in_foreground(group):
            return False
        self._borrower, self.was_lent = group, True
        return True

    def reclaim(self, groups: Set[int]) -> None:
        """Take the terminal from the command's groups if a pager is waiting for it, or if its borrower has ended."""
        if self._borrower is None:
            return
        if (foreground := _foreground()) in groups:
            is_due = bool(signal.sigpending() & REQUESTS)
        else:
            is_due = foreground == self._borrower
        if is_due and _resume_in_foreground(os.getpgrp()):  # SIGCONT also discards the pending signals
            self._borrower = None

    def take_back(self, groups: Set[int]) -> None:
        """Put the wrapper in the foreground if one of `groups` is there, or a group that has ended."""
        # In a container the user's shell can lead group 1, which `kill` reports as missing.
        if self.was_lent and (foreground := _foreground() or 0) > 1:
            if foreground in groups or not kill(-foreground, 0):
                _resume_in_foreground(os.getpgrp())


def _caller_needs_terminal() -> bool:
    """Return whether the terminal must stay with the wrapper's group until the command asks for it."""
    return (
        # A script's `run ... &` stays in the foreground group. The shell marks it by ignoring SIGINT.
        signal.getsignal(signal.SIGINT) == signal.SIG_IGN
        # The group's leader is outside our PID namespace, so the terminal could not be returned.
        or os.getpgrp() == 0
        # A pager's request for the terminal would suspend the script too, and the user's shell would take over.
        or script_runs_other_commands()
    )


def _foreground() -> int | None:
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno())
    return None


def _resume_in_foreground(group: int) -> bool:
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        os.tcsetpgrp(terminal.fileno(), group)
        kill(-group, signal.SIGCONT)
        return True
    return False
