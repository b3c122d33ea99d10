"""Mutual exclusion on one key. The engine implements it; this module only names the key."""

from __future__ import annotations

from dataclasses import dataclass

from .._clients.types import Client
from .._core import Options


@dataclass(slots=True)
class Mutex:
    """One key, and the options with which to acquire it.

    Attributes:
        name: The key as it is passed to the client.
        server_key: The key on the server. It differs if the client adds a prefix.
    """

    client: Client
    name: str
    server_key: str
    options: Options
