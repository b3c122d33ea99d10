"""What every way to a server can do: all that a session and the standby thread know of clients."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import redis.exceptions

from .._core import Session
from .resp import Address, Link


class Route:
    """A way to one server. It holds neither the client nor its pool."""

    errors: Any = redis.exceptions  # those of the client's library
    reply_timeout = 5.0  # seconds
    dial_timeout = 5.0  # seconds
    patience = 0.0  # seconds: so long the client itself retries where the server is away
    retries = 0  # how often the client itself repeats a command that failed or timed out
    longest_pause = 0.4  # seconds between two dials
    refused_at = 0.0  # when a login was refused last, by time.monotonic()
    repeats = False  # may a command be executed twice?
    is_cluster = False  # may another server have a key? Then there are `send` and `connect_to`
    has_standby = True  # can the standby thread renew there, over connections of its own?
    address: Address | None = None  # of the server, if another may take its place. Then there is `watch`
    login: Mapping[str, Any] = {}  # for `connect`: as it logged in last, without asking a credential provider

    async def dial(self, session: Session) -> Link:
        """Connects for a session, on its loop. Raises as `connect`."""
        return await self.connect()

    def probe(self, name: str) -> tuple[str, int]:
        """With which key and channel the server is asked whether it may keep a queue; 0: any."""
        return name, 0

    def has_failed(self, session: Session) -> None:
        """The server is away, and the waits that end for that have ended."""

    def log_in_again(self, session: Session, provider: object, login: Sequence[str]) -> None:
        """A client's provider has other credentials. Has the session log in with them, if it is its client's."""

    def readable(self, text: str) -> str:
        """What a server has said, without the user name and the password that it may repeat."""
        return text

    def server_error(self, text: str) -> Exception:
        """What the library makes of an error reply."""
        error: Exception = self.errors.ResponseError(text)
        return error

    def client_of(self, pool: Any) -> Any:
        """Whom the session's pool belongs to, as far as that can be told; None: it is gone."""
        return pool

    async def send(self, command: bytes) -> int:
        """Has the client send a command whose key another server has by now. Raises ReferenceError where it is gone."""
        raise NotImplementedError

    async def connect(self, **replaced: Any) -> Link:
        """A connection that the client's own class has made: connected once, logged in, its database selected.

        replaced: arguments of the connection, as host and port of another node.

        Raises the errors of the client's library, whose own timeouts end it, and whatever the client's credential
        provider raises. On any failure, cancellation included, nothing is left open.
        """
        raise NotImplementedError

    async def connect_to(self, refusal: str) -> Link:
        """The same to the server that has a key by now, as another one has said: "MOVED 3999 127.0.0.1:6381"."""
        raise NotImplementedError

    async def watch(self) -> None:
        """Calls `move` of the session as soon as another server takes over. Runs in the standby thread."""
        raise NotImplementedError
