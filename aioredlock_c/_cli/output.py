"""What the commands report: exit statuses, text that is safe for a terminal, and progress."""

from __future__ import annotations

import json
import os
import shlex
import sys
from collections.abc import Iterable, Mapping

from redis.exceptions import RedisError

from .._log import printable

EXIT_OK, EXIT_FREE, EXIT_ERROR = 0, 1, 2


class CommandError(RedisError):
    """A failure whose message is written for the operator and contains no credentials."""


def shell_word(text: str) -> str:
    """Quote text so that it can be pasted into bash or zsh."""
    if text.isprintable():
        return shlex.quote(text)
    parts = (
        chr(byte) if 32 <= byte < 127 and byte not in b"'\\!" else f"\\x{byte:02x}"
        for byte in os.fsencode(text)
    )
    return f"$'{''.join(parts)}'"


def print_json(objects: Iterable[Mapping[str, object]]) -> None:
    """Print a JSON array with one object on each line."""
    print("[" + ",\n ".join(map(json.dumps, objects)) + "]")


def note(line: str) -> None:
    """Print one line on stderr."""
    print(printable(line), file=sys.stderr)


def note_if_pattern(name: str) -> None:
    """Explain why a name that looks like a glob pattern has matched nothing."""
    if any(char in name for char in "*?["):
        note(
            f"'{name}' was read as the name of one lock, not as a pattern. "
            f"To list the locks that match it, use: who --match={shell_word(name)}"
        )


def _rounded_age(seconds: int) -> str:
    """Describe an age in minutes, because a token's timestamp is accurate only to 16 s."""
    if seconds < 45:
        return "less than a minute"
    hours, minutes = divmod(round(seconds / 60), 60)
    return f"about {hours} h {minutes} min" if hours else f"about {minutes} min"


def lease_summary(age: int | None, ttl_ms: int, waiting: int | None) -> str:
    """Describe a lease. `age` is in seconds; None means unknown."""
    since = "" if age is None else f"requested {_rounded_age(age)} ago; "
    expiry = "for ever" if ttl_ms < 0 else f"for {ttl_ms / 1000:.1f} s, unless it is renewed"
    if waiting is None:
        return f"{since}{expiry}; the queue could not be read"
    waiters = "1 process waits" if waiting == 1 else f"{waiting} processes wait"
    return f"{since}{expiry}; {waiters} in the queue"


class StatusLine:
    """A status line on stderr, shown only if that is a terminal."""

    def __init__(self) -> None:
        self._enabled = sys.stderr.isatty()
        self._line = ""

    def update(self, scanned: int, total: int | None) -> None:
        """Show how far a scan is. `scanned` is an estimate, and can exceed `total`."""
        if total:
            line = f"Scanning {total:,} keys: {min(100 * scanned // total, 99)}%"
        else:
            line = f"Scanning: about {scanned:,} keys"
        if self._enabled and line != self._line:
            self._line = line
            print(f"\r{line}", end="", file=sys.stderr, flush=True)

    def clear(self) -> None:
        """Erase the line, so that other output can follow."""
        if self._line:
            print(f"\r{' ' * len(self._line)}\r", end="", file=sys.stderr, flush=True)
            self._line = ""
