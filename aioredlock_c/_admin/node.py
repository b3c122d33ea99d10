"""One connection to one server: the adapter between the commands and redis-py's connection classes."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import NamedTuple, TypeAlias, TypeVar

from redis import exceptions
from redis.asyncio import Connection, ConnectionPool

from .errors import CommandError

Address: TypeAlias = tuple[str, int]
Command: TypeAlias = tuple[str | bytes | int, ...]
Reply: TypeAlias = "bytes | int | list[Reply] | exceptions.RedisError | None"
T = TypeVar("T")


def expect(reply: Reply, kind: type[T]) -> T:
    """Return a reply of the given type. Raise RedisError for an error reply or any other type."""
    if isinstance(reply, exceptions.RedisError):
        raise reply
    if not isinstance(reply, kind):
        raise CommandError(f"the server replied with {type(reply).__name__} instead of {kind.__name__}")
    return reply


def is_wrong_type(reply: Reply) -> bool:
    """Return whether the reply says that the key holds another data type."""
    return isinstance(reply, exceptions.ResponseError) and str(reply).startswith("WRONGTYPE")


class Redirect(NamedTuple):
    """A cluster's MOVED (permanent) or ASK reply."""

    address: Address
    permanent: bool


def redirect_in(reply: Reply) -> Redirect | None:
    """Parse a redirection. Older versions of redis-py report it as a plain ResponseError."""
    if isinstance(reply, exceptions.AskError):
        return Redirect((reply.host, reply.port), isinstance(reply, exceptions.MovedError))
    if isinstance(reply, exceptions.ResponseError):
        if found := re.fullmatch(r"(MOVED|ASK) \d+ (.*):(\d+)", str(reply)):
            return Redirect((found[2], int(found[3])), found[1] == "MOVED")
    return None


def is_not_served(reply: Reply) -> bool:
    """Return whether the reply says that another cluster node, or none, serves the key."""
    is_unassigned = isinstance(reply, exceptions.RedisError) and "not served" in str(reply)
    return is_unassigned or redirect_in(reply) is not None


class NodeConnection:
    """A private connection that returns replies unconverted and never repeats a command.

    Args:
        pool: Supplies the credentials and settings; its own connections are not used.
        address: Another node of the pool's cluster. An empty host means the pool's host.
    """

    def __init__(self, pool: ConnectionPool, address: Address | None = None) -> None:
        connection_class, options = pool.connection_class, dict(pool.connection_kwargs)
        if address is not None:
            if options.pop("path", None):  # a Unix socket leads to one node only
                connection_class = Connection
            options.update(host=address[0] or options.get("host", "localhost"), port=address[1])
        self._connection = connection_class(**options)
        self.socket_timeout: float = self._connection.socket_timeout or math.inf
        # twemproxy disconnects on CLIENT SETINFO. The constructor arguments that turn it off differ between
        # versions of redis-py, and some are deprecated; every version's handshake checks these attributes.
        for attribute in ("lib_name", "lib_version", "driver_info"):
            setattr(self._connection, attribute, None)

    async def pipeline(self, commands: Sequence[Command]) -> list[Reply]:
        """Send commands together, connecting if necessary. Error replies are returned, not raised."""
        if not commands:
            return []
        packed = self._connection.pack_commands(commands)
        await self._connection.send_packed_command(packed, check_health=False)
        replies: list[Reply] = []
        for _ in commands:
            try:
                replies.append(await self._connection.read_response(disable_decoding=True))
            except exceptions.ResponseError as error:
                replies.append(error.with_traceback(None))
        return replies

    async def attempt(self, *command: str | bytes | int) -> Reply:
        """Send a command that may be unsupported. A disconnect, a proxy's way to refuse, counts as an error reply."""
        return (await self.attempt_all([command]))[0]

    async def attempt_all(self, commands: Sequence[Command]) -> list[Reply]:
        """Like `attempt`, for commands that are sent together. After a disconnect, each has that error."""
        if not self._connection.is_connected:
            await self._connection.connect()  # type: ignore[no-untyped-call]
        try:
            return await self.pipeline(commands)
        except (exceptions.AuthenticationError, exceptions.BusyLoadingError):
            raise
        except exceptions.ConnectionError as error:
            return [error for _ in commands]

    async def close(self) -> None:
        await self._connection.disconnect(nowait=True)
