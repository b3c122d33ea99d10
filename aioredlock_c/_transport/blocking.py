"""Synchronous clients beside an event loop: on threads their connections dial and log in, and their commands run."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import socket
import ssl
from collections.abc import Callable, Iterable
from types import SimpleNamespace
from typing import Any, TypeVar

from .._compat.gevent import in_thread
from .errors import is_outage

T = TypeVar("T")
HEARS = 0.1  # seconds in which a server that hangs up says why
LIMIT = 5.0  # seconds that a server may take for each answer while a client without timeouts logs in


class Encrypted:
    """A socket with TLS, for asyncio, which takes none whose handshake is over.

    One read takes one record at most, and asyncio has room for it: so nothing is left where no selector sees it.
    """

    def __init__(self, link: ssl.SSLSocket) -> None:
        self._link = link
        self.recv, self.recv_into, self.send = _plain(link.recv), _plain(link.recv_into), _plain(link.send)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._link, name)

    def sendmsg(self, buffers: Iterable[Any]) -> Any:
        return self.send(next(iter(buffers)))


def _plain(method: Callable[..., T]) -> Callable[[Any], T]:
    """With the exception of a plain socket for "later"."""

    def call(argument: Any) -> T:
        try:
            return method(argument)
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise BlockingIOError from None

    return call


async def awaited(method: Callable[..., Any], *arguments: Any) -> Any:
    """What a client's method gives. A synchronous one runs on a thread."""
    if inspect.iscoroutinefunction(method):
        return await method(*arguments)
    return await in_thread(functools.partial(method, *arguments), id)


def blocks(connection: Any) -> bool:
    """Is it, or makes it, a connection that connects on a thread alone?"""
    return not inspect.iscoroutinefunction(getattr(connection, "connect", None))


async def connect(connection: Any) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Has a synchronous connection dial and log in on a thread. Its socket leaves it."""
    if (master := getattr(connection, "connection_pool", None)) is not None:  # a MasterRoute
        address = await master.get_master_address()
        connection.connection_pool = SimpleNamespace(
            is_master=True, check_connection=False, get_master_address=lambda: address
        )
    link: Any = await in_thread(functools.partial(_dial, connection), lambda late: late.close())
    return await asyncio.open_connection(sock=Encrypted(link) if isinstance(link, ssl.SSLSocket) else link)


def _dial(connection: Any) -> socket.socket:
    # Or a server that is silent would keep this thread for ever.
    connection.socket_connect_timeout = connection.socket_connect_timeout or LIMIT
    connection.socket_timeout = connection.socket_timeout or LIMIT
    try:
        connection.connect()
    except Exception as error:
        if is_outage(error) and "connecting to" not in str(error):
            _listen(connection)
        raise
    if connection.can_read(0):
        connection.disconnect()
        raise ConnectionError("The server said more than it was asked while connecting")
    link: socket.socket
    link, connection._sock = connection._sock, None
    return link


def _listen(connection: Any) -> None:
    """The server has hung up, as in protected mode, before we had written. Who only listens hears why."""
    with contextlib.suppress(OSError), connection._connect() as link:
        link.settimeout(HEARS)
        if (said := link.recv(1024)).startswith(b"-"):
            raise connection._parser.parse_error(said[1:].decode(errors="replace").strip())
