"""What the commands report: exit statuses, text that is safe for a terminal, and progress."""

from __future__ import annotations

import json
import os
import shlex
import sys
import unicodedata
from collections.abc import Iterable, Mapping, Sequence

from .._log import printable

EXIT_OK, EXIT_FREE, EXIT_ERROR = 0, 1, 2
MAX_COLUMN_WIDTH = 48  # a longer cell shifts its own row, instead of making every row wrap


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


def _width(text: str) -> int:
    """Return the number of cells that printable text takes in a terminal."""
    spacing = (char for char in text if not unicodedata.combining(char))
    return sum(2 if unicodedata.east_asian_width(char) in ("W", "F") else 1 for char in spacing)


def print_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Print aligned columns. A column without any text is left out."""
    cells = [header, *([printable(cell) for cell in row] for row in rows)]
    columns = []
    for column in zip(*cells, strict=True):
        if any(column[1:]):
            width = max(each for each in map(_width, column) if each <= MAX_COLUMN_WIDTH)
            columns.append([cell + " " * (width - _width(cell)) for cell in column])
    for row in zip(*columns, strict=True):
        print("  ".join(row).rstrip())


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
