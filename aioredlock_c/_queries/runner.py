"""The interface through which one coroutine serves both the asyncio and the synchronous form of a method."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeVar

from .._clients.types import Client
from .queries import Query

T = TypeVar("T")


class Runner(Protocol):
    """Performs the I/O of a method that is written once, as a coroutine.

    The asyncio runner awaits. The synchronous runner blocks and never suspends, so that the coroutine runs to its
    end on the calling thread.
    """

    async def query(self, client: Client, query: Query[T], /) -> T:
        """Send a query through the application's client."""

    async def on_loop(self, function: Callable[[], Awaitable[T]]) -> T:
        """Await `function()` on the event loop that serves the lock."""

    async def complete(self, result: object) -> None:
        """Wait for the result of a public method, which is an awaitable only in the asyncio form."""
