"""The log of this package."""

from __future__ import annotations

import logging

log = logging.getLogger("aioredlock_c")


def printable(text: object) -> str:
    """A text from outside, without what could break a log line."""
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in str(text)
    )
