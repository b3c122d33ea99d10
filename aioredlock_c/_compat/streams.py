"""The private attributes of asyncio's streams that taking over a connection needs.

A StreamReader cannot report or return its buffered data without waiting for more.
"""

from __future__ import annotations

import asyncio


def unread_data(reader: asyncio.StreamReader) -> bytes:
    """Return the data that the reader has received and not yet delivered, without consuming it."""
    return bytes(reader._buffer)  # type: ignore[attr-defined]
