"""Opens a connection of a client library once, as its client would; ends one at once."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import socket
import struct
import sys
from collections.abc import Sequence
from typing import Any

from .._compat.asyncio import start_task
from . import blocking
from .addresses import AddressChooser
from .errors import unsupported
from .redact import hidden
from .resp import Link

LONGEST = 30.0  # seconds: a dial is given up, where the client's own timeouts are no longer and do not end it
NO_LINGER = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)  # struct linger


async def connect(connection: Any, route: Any) -> tuple[Link, Sequence[str]]:
    """Connects and logs in as the library does, then sends what the route adds. The library's connection object has no
    socket afterwards. Returns also the user and the password that the server has accepted, or the password, or nothing.

    On any failure, cancellation included, nothing is left open.
    """
    writers, login = _watch(connection, route.addresses)
    greeting = start_task(asyncio.get_running_loop(), _connect(connection, route, writers, login))
    try:
        await asyncio.wait((greeting,), timeout=max(LONGEST, route.dial_timeout))
        if not greeting.done():
            raise route.errors.TimeoutError("Timeout connecting to server")
        link = greeting.result()
        if isinstance(link, Exception):
            route.addresses.report_failure()
            raise link
        return link, login[-2:]
    except BaseException:
        greeting.cancel()
        while True:
            for writer in (*writers, getattr(connection, "_writer", None)):
                if (transport := getattr(writer, "transport", None)) is not None:
                    transport.abort()
            if greeting.done():
                raise
            # Mostly it ends at once. A cancel that comes while the socket opens may get lost in the library, which then
            # goes on: with nothing left to wait for it ends soon.
            with contextlib.suppress(asyncio.CancelledError):  # the dial has failed already
                await asyncio.wait((greeting,), timeout=0.01)
    finally:
        login.clear()
        connection._reader = connection._writer = None  # or it would warn when it is collected
        for replaced in ("_connect", "send_command", "read_response"):  # cycles
            vars(connection).pop(replaced, None)


def reset(transport: asyncio.Transport, shared: bool = False) -> None:
    """Ends a connection at once: what the kernel has still to send is forgotten.

    shared: another process has a copy of the socket, and must not keep the connection.
    """
    link = transport.get_extra_info("socket")
    if link is not None and not transport.is_closing() and link.fileno() >= 0:
        with contextlib.suppress(OSError):
            link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
            if shared:  # through a copy, because uvloop's sockets refuse shutdown()
                with socket.socket(fileno=socket.dup(link.fileno())) as copy:
                    copy.shutdown(socket.SHUT_RDWR)
    transport.abort()


def _watch(connection: Any, addresses: AddressChooser) -> tuple[list[Any], list[str]]:
    """Two lists that grow: the writers that the connection opens, since the library may let go of one that is still
    closing; and the user name and password that it logs in with, wherever they come from."""
    writers: list[Any] = []
    login: list[str] = []
    connect, send, read = connection._connect, connection.send_command, connection.read_response

    async def watched_connect() -> None:
        await addresses.connect(connection, connect)
        writers.append(connection._writer)

    def watched_send(*words: Any, **options: Any) -> Any:
        if "AUTH" in words:  # or HELLO 3 AUTH ..
            for word in words[words.index("AUTH") + 1 :]:
                login.append(word.decode(errors="replace") if isinstance(word, bytes) else str(word))
        return send(*words, **options)

    async def watched_read(*how: Any, **options: Any) -> Any:
        try:
            return await read(*how, **options)
        except Exception as error:
            if str(error).startswith("DENIED"):  # by protected mode; the library would ignore it
                raise PermissionError(str(error)) from error
            raise

    connection.send_command = watched_send
    if blocking.blocks(connection):
        connection._connect = functools.partial(addresses.connect_sync, connection, connect)
    else:
        connection._connect, connection.read_response = watched_connect, watched_read
    return writers, login


async def _connect(connection: Any, route: Any, writers: list[Any], login: list[str]) -> Link | Exception:
    """What goes wrong is returned: a loop that ends reports whatever the tasks raise that it cancels."""
    handled = sys.exc_info()[1]
    try:
        if blocking.blocks(connection):
            reader, writer = await blocking.connect(connection)
            writers.append(writer)
        else:
            await connection.connect()
            reader, writer = connection._reader, connection._writer
        transport: Any = getattr(writer, "transport", None)
        if not isinstance(reader, asyncio.StreamReader) or not hasattr(transport, "set_protocol"):
            raise unsupported(connection)
        if _says_more(reader, connection._parser):
            raise route.errors.ConnectionError("The server said more than it was asked while connecting")
        address = getattr(connection, "host", ""), getattr(connection, "port", 0)
        link = Link(transport, transport.write, reader, writer, address)
        if str(getattr(connection, "protocol", None) or 2) != "2":  # its class took no protocol=2
            await route.ask(link, "HELLO", 2)
        await route.greet(link)
        return link
    except Exception as error:
        return hidden(_reason(error, route, writers), login[-2:], handled)


def _says_more(reader: Any, parser: Any) -> bool:
    """Has the server sent more than the login has read? A part of it may be in the library's parser."""
    native: Any = getattr(parser, "_reader", None)
    if hasattr(native, "has_data"):  # hiredis and libvalkey
        return bool(reader._buffer or native.has_data())
    own = getattr(parser, "_buffer", None)  # of aioredis, without hiredis
    return bool(reader._buffer or getattr(own, "length", 0))


def _reason(error: Exception, route: Any, writers: list[Any]) -> Exception:
    """What went wrong, where the library's error does not tell."""
    for writer in writers:
        # The server's last words: it may have hung up before anything was written.
        if (unread := bytes(writer._reader._buffer)).startswith(b"-"):
            said: Exception = route.server_error(unread[1:].partition(b"\r\n")[0].decode(errors="replace"))
            return said
    made: Exception = error
    # uvloop raises a RuntimeError for the first, a StreamReader a ValueError for the second.
    if isinstance(error, RuntimeError) and any(writer.is_closing() for writer in writers):
        made = route.errors.ConnectionError("Connection closed by server.")
    elif isinstance(error.__context__, asyncio.LimitOverrunError):
        made = route.errors.ConnectionError("The server's greeting has a line without an end")
    elif isinstance(error, PermissionError) and isinstance(error.__cause__, route.errors.ResponseError):
        made = error.__cause__
    return made
