"""The client types of public signatures.

They are structural, because valkey-py and aioredis may not be installed. `detect.pools_of` does the run-time check.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Protocol


class AsyncClient(Protocol):
    """An asyncio client of redis-py, valkey-py or aioredis, or a `Relay`."""

    @property
    def execute_command(self) -> Callable[..., Awaitable[object]]: ...


class SyncClient(Protocol):
    """A synchronous client of redis-py or valkey-py, or a `Relay`."""

    @property
    def execute_command(self) -> Callable[..., object]: ...


Client = AsyncClient | SyncClient


def awaitable_reply(result: object) -> Awaitable[object]:
    """Check that a method of an asyncio client has returned an awaitable."""
    if not inspect.isawaitable(result):
        raise TypeError(f"An asyncio client must return an awaitable, not {type(result).__name__}")
    return result
