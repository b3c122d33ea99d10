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

from .descendants import neighbours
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
        self._may_offer = foreground() is not None and not _caller_needs_terminal()

    def offer(self, group: int) -> None:
        """Lend the terminal at the start, because a command that handles or ignores REQUESTS cannot ask for it."""
        if self._may_offer:
            self.lend(group, set())

    def lend(self, group: int, holders: Set[int]) -> bool:
        """Put a group in the foreground and resume it, if the wrapper or one of `holders` is there.

        Returns:
            Whether that has happened. If the wrapper is a background job, it can happen only after `fg`.
        """
        if foreground() not in {os.getpgrp(), *holders} or not resume_in_foreground(group):
            return False
        self._borrower, self.was_lent = group, True
        return True

    def reclaim(self, groups: Set[int]) -> None:
        """Take the terminal from the command's groups if a pager is waiting for it, or if its borrower has ended."""
        if self._borrower is None:
            return
        if (current := foreground()) in groups:
            is_due = bool(signal.sigpending() & REQUESTS)
        else:
            is_due = current == self._borrower
        if is_due and resume_in_foreground(os.getpgrp()):  # SIGCONT also discards the pending signals
            self._borrower = None

    def take_back(self, groups: Set[int]) -> None:
        """Put the wrapper in the foreground if one of `groups` is there, or a group that has ended."""
        # In a container the user's shell can lead group 1, which `kill` reports as missing.
        if self.was_lent and (current := foreground() or 0) > 1:
            if current in groups or not kill(-current, 0):
                resume_in_foreground(os.getpgrp())


def _caller_needs_terminal() -> bool:
    """Return whether the terminal must stay with the wrapper's group until the command asks for it."""
    if os.getpgrp() == 0:  # its leader is outside our PID namespace, so the terminal could not be returned
        return True
    has_caller, others = neighbours()
    if not has_caller:
        # In `run ... | less`, the pager can ask for the terminal. In `run ... | openssl enc`, the prompt cannot.
        return any(each.handles_sigttin for each in others)
    # A request from our group would suspend the calling script too, and the user's shell would take over. Such a
    # request can come from another command, or from the script if it runs the wrapper in the background.
    return bool(others) or signal.getsignal(signal.SIGINT) == signal.SIG_IGN or _has_no_input()


def _has_no_input() -> bool:
    with suppress(OSError):
        return os.path.samestat(os.fstat(0), os.stat(os.devnull))
    return True


def foreground() -> int | None:
    """Return the process group that has the terminal, or None if there is no terminal."""
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno())
    return None


def resume_in_foreground(group: int) -> bool:
    """Give a group the terminal and resume it. Return whether it has the terminal."""
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        os.tcsetpgrp(terminal.fileno(), group)
        kill(-group, signal.SIGCONT)
        return True
    return False
