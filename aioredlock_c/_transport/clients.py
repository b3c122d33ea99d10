"""The client types of public signatures.

They are structural, because valkey-py and aioredis may not be installed. `detect.pools_of` does the run-time check.
"""

from __future__ import annotations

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
