"""Mutual exclusion on one key. The engine implements it; this module only names the key."""

from __future__ import annotations

from dataclasses import dataclass

from .._core import Operation, Options
from .._options import WaitPolicy
from .._transport.clients import Client
from .hold import KeyHold
from .protocols import Owner


@dataclass(slots=True)
class Mutex:
    """The `Primitive` of one key.

    Attributes:
        name: The key as it is passed to the client.
        server_key: The key on the server. It differs if the client adds a prefix.
    """

    client: Client
    name: str
    server_key: str
    options: Options

    def acquire(self, owner: Owner, wait: WaitPolicy) -> Operation[KeyHold | None]:
        """See `Primitive`. The result is the C awaitable itself, which can run without a task."""
        return KeyHold(self.client, self.name, self.server_key, self.options, owner).acquire(wait)
