"""The exit statuses and messages of `run` itself, as opposed to those of its command."""

from __future__ import annotations

import logging
import os
import sys
from contextlib import suppress

from ..._log import printable
from ...exceptions import LockLostError

EXIT_UNAVAILABLE, EXIT_BUSY = 69, 75  # EX_UNAVAILABLE and EX_TEMPFAIL of sysexits.h
EXIT_AT_MOST, EXIT_LOST = 124, 125  # as for timeout(1), when the time is up and when it fails
EXIT_CANNOT_RUN, EXIT_NOT_FOUND = 126, 127  # as in the shell


def report(line: str) -> None:
    """Print one line on stderr, with a prefix that tells it from the command's output."""
    # The reader of stderr may have exited. Python would then fail to flush its buffer and replace the exit status,
    # so the line bypasses the buffer.
    if sys.stderr is not None:
        with suppress(OSError):
            os.write(sys.stderr.fileno(), os.fsencode(f"aioredlock-c: {printable(line)}\n"))


class ReportHandler(logging.Handler):
    """Reports the lock's warnings, such as that of an outage, without tracebacks."""

    def emit(self, record: logging.LogRecord) -> None:
        is_loss = any(isinstance(each, LockLostError) for each in record.args or ())
        if not is_loss:  # `run` reports a loss itself, together with what became of the command
            report(record.getMessage())
