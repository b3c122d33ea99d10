"""The network in front of a server: a TCP relay that can silently drop the traffic of chosen peers."""

from __future__ import annotations

import asyncio
import select
import socket
import ssl
from contextlib import ExitStack, suppress

from support.looped import HOST, Looped

TLS_HANDSHAKE = b"\x16"
HANDSHAKE_INTERVAL = 0.02  # seconds
HANDSHAKE_BYTES = 512
EVERYBODY = b""


def replica_at(port: int) -> bytes:
    """Return the part of a handshake that identifies the replica which announces this port."""
    return b"listening-port\r\n$%d\r\n%d\r\n" % (len(str(port)), port)


def _has_left(peer: socket.socket) -> bool:
    """Tell whether the peer has closed a connection that still has unread data."""
    poll = select.poll()
    poll.register(peer, getattr(select, "POLLRDHUP", select.POLLHUP))
    return bool(poll.poll(0))


class Gate(Looped):
    """Forwards `port` to `target`. It accepts both TLS and plain TCP, because not every server is built with TLS."""

    def __init__(self, tls: ssl.SSLContext, target: int = 0) -> None:
        self._tls, self.target = tls, target
        self._listener = socket.create_server((HOST, 0))
        self._listener.setblocking(False)
        self.port = self._listener.getsockname()[1]
        self._admission = asyncio.Lock()
        self._dropped: list[bytes] = []

    def drop(self, peer: bytes) -> None:
        """Discard all further traffic of the connections whose first commands contain `peer`."""
        self._dropped.append(peer)

    async def begin(self) -> None:
        self._accepting = asyncio.create_task(self._accept())

    async def finish(self) -> None:
        self._accepting.cancel()
        await asyncio.wait([self._accepting])
        self._listener.close()

    async def _accept(self) -> None:
        while True:
            peer, _ = await self._loop.sock_accept(self._listener)
            asyncio.create_task(self._serve(peer))

    async def _streams(self, peer: socket.socket) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        readable = asyncio.Event()
        self._loop.add_reader(peer, readable.set)
        try:
            await readable.wait()
        finally:
            self._loop.remove_reader(peer)
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        tls = self._tls if peer.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE else None
        if tls:  # on a slow machine, a burst of handshakes would time out the established connections
            async with self._admission:
                # If clients that have given up used their turns, a long line would never serve anybody again.
                if _has_left(peer):
                    peer.close()
                    raise ConnectionAbortedError
                await asyncio.sleep(HANDSHAKE_INTERVAL)
        reader = asyncio.StreamReader()
        transport, protocol = await self._loop.connect_accepted_socket(
            lambda: asyncio.StreamReaderProtocol(reader), peer, ssl=tls
        )
        return reader, asyncio.StreamWriter(transport, protocol, reader, self._loop)

    async def _serve(self, peer: socket.socket) -> None:
        self.serves()
        handshake = bytearray()

        async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with suppress(OSError):
                while (data := await reader.read(65536)) and not writer.is_closing():
                    if reader is from_peer:
                        handshake.extend(data[: HANDSHAKE_BYTES - len(handshake)])
                    if not any(each in handshake for each in self._dropped):
                        writer.write(data)
            writer.transport.abort()

        with suppress(OSError), ExitStack() as stack:
            from_peer, to_peer = await self._streams(peer)
            stack.callback(to_peer.transport.abort)
            from_server, to_server = await asyncio.open_connection(HOST, self.target)
            stack.callback(to_server.transport.abort)
            await asyncio.gather(forward(from_peer, to_server), forward(from_server, to_peer))
