"""A TCP proxy that injects network faults. Unlike `support.proxy`, it forwards bytes instead of whole commands."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections import Counter

from support.looped import command_of, reset

HOST = "127.0.0.1"
LATE_DELIVERY_TIMEOUT = (
    2.0  # seconds for which a delayed request is still delivered after its client has disconnected
)
# Cluster clients reconnect often in an outage. An overloaded proxy that accepts them all runs out of descriptors.
BACKLOG = 8


def released_token(words: list[bytes]) -> str | None:
    """Return the token, without its label, if the command is the RELEASE or LEAVE of a `Redisson`."""
    match words:
        case [b"EVAL" | b"EVALSHA", _, b"1", key, value] | [_, _, b"2", key, _, b"LEAVE", value, *_]:
            if key.startswith(b"redisson:"):
                return value.decode().partition(":")[0]
    return None


class _Link:
    """A client's connection to the proxy, and the proxy's connection to the server."""

    def __init__(self, client: asyncio.StreamWriter, server: asyncio.StreamWriter) -> None:
        self.client = client
        self.server = server
        self.dead_directions: set[str] = set()  # the directions that have lost bytes, and so must stay dead
        self.cut_after = -1  # if not negative, disconnect after this many bytes of the next reply
        self.fin = False
        self.has_delayed_request = False
        self.first_reply_delay = 0.0  # seconds
        self.was_cut = False
        self.unparsed = bytearray()  # the start of the client's next command
        self.released: set[str] = set()  # the tokens whose release the client has sent

    def cut(self) -> None:
        """Disconnect the client. A delayed request still reaches the server afterwards."""
        self.was_cut = True
        if self.fin:
            self.client.close()
        else:
            reset(self.client)


class ChaosProxy:
    """Listens at `ports[target]` for each target port, between `start` and `stop`. A fault affects all of them.

    Attributes:
        releases: With `records_releases`, the number of connections over which each token's release has arrived.
            A repetition on the same connection, as after NOSCRIPT, does not count, because it can still report a loss.
    """

    def __init__(self, target_host: str, *target_ports: int, records_releases: bool = False) -> None:
        self._records_releases = records_releases
        self.releases: Counter[str] = Counter()
        self._host, self._targets = target_host, target_ports
        self._listeners: list[asyncio.Server] = []
        self._links: set[_Link] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._dead: Counter[str] = Counter()  # the number of current faults that drop data, by direction
        self._delays: list[float] = []
        self._login_delays: list[float] = []  # the current delays of the first reply on a new connection
        self.ports: dict[int, int] = {}

    @property
    def port(self) -> int:
        """The port for the first target."""
        return self.ports[self._targets[0]]

    async def start(self) -> None:
        for target in self._targets:
            listener = await asyncio.start_server(
                functools.partial(self._serve, target), HOST, 0, backlog=BACKLOG
            )
            self._listeners.append(listener)
            self.ports[target] = listener.sockets[0].getsockname()[1]

    async def stop(self) -> None:
        for listener in self._listeners:
            listener.close()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # ---- faults ----

    async def delay(self, seconds: float, each: float) -> bool:
        """For `seconds`, delay all data by `each` seconds."""
        self._delays.append(each)
        await asyncio.sleep(seconds)
        self._delays.remove(each)
        return True

    async def delay_logins(self, seconds: float, each: float) -> bool:
        """Close all connections. Then, for `seconds`, delay the first reply on a new one by `each` seconds."""
        self._login_delays.append(each)
        was_cut = await self.cut(-1, "rst")
        await asyncio.sleep(seconds)
        self._login_delays.remove(each)
        return was_cut

    async def cut(self, cut_after: int, mode: str) -> bool:
        """Close all connections after `cut_after` bytes of their next reply, or at once if that is -1.

        Return whether any connection was closed within a second.
        """
        links = [link for link in self._links if link.cut_after < 0]
        for link in links:
            link.fin = mode == "fin"
            link.cut_after = cut_after
            if cut_after < 0:
                link.cut()
        for _ in range(20 if links else 0):
            if any(link.was_cut for link in links):
                return True
            await asyncio.sleep(0.05)
        return False

    async def swallow(self, directions: tuple[str, ...], seconds: float, mode: str) -> bool:
        """For `seconds`, drop all data in these directions. The affected connections are then reset or stay dead."""
        self._dead.update(directions)
        await asyncio.sleep(seconds)
        self._dead.subtract(directions)
        if mode == "rst":
            for link in list(self._links):
                if link.dead_directions:
                    link.cut()
        return True

    # ---- traffic ----

    async def _serve(self, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        try:
            await self._forward(target, reader, writer)
        except asyncio.CancelledError:
            pass  # the run is over
        finally:
            self._tasks.discard(task)
            writer.close()

    async def _forward(self, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            from_server, to_server = await asyncio.open_connection(self._host, target)
        except OSError:
            reset(writer)
            return
        link = _Link(writer, to_server)
        self._links.add(link)
        link.first_reply_delay = sum(self._login_delays)
        up = asyncio.ensure_future(self._pump(reader, to_server, link, "up"))
        down = asyncio.ensure_future(self._pump(from_server, writer, link, "down"))
        try:
            await asyncio.wait((up, down), return_when=asyncio.FIRST_COMPLETED)
            if self._records_releases and not (reader.at_eof() or link.has_delayed_request):
                up.cancel()
                await asyncio.wait((up,))
                await self._record_until_closed(reader, link)
            writer.close()
            if link.has_delayed_request:
                await asyncio.wait((up,), timeout=LATE_DELIVERY_TIMEOUT)
        finally:
            self._links.discard(link)
            for pump in (up, down):
                pump.cancel()
            await asyncio.gather(up, down, return_exceptions=True)
            to_server.close()

    async def _record_until_closed(self, reader: asyncio.StreamReader, link: _Link) -> None:
        """Send FIN but keep reading, because the client may send a release before it notices the disconnect."""
        with contextlib.suppress(OSError):
            link.client.write_eof()
            while chunk := await reader.read(65536):
                self._record_releases(link, chunk)

    def _record_releases(self, link: _Link, chunk: bytes) -> None:
        link.unparsed += chunk
        while (words := command_of(link.unparsed)) is not None:
            if (token := released_token(words)) and token not in link.released:
                link.released.add(token)
                self.releases[token] += 1

    async def _pump(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, link: _Link, direction: str
    ) -> None:
        with contextlib.suppress(OSError):
            while chunk := await reader.read(65536):
                if self._records_releases and direction == "up":
                    self._record_releases(link, chunk)
                if self._dead[direction] > 0 or direction in link.dead_directions:
                    link.dead_directions.add(direction)
                    continue
                if self._delays:
                    link.has_delayed_request = link.has_delayed_request or direction == "up"
                    await asyncio.sleep(sum(self._delays))
                if direction == "down" and link.first_reply_delay:
                    await asyncio.sleep(link.first_reply_delay)
                    link.first_reply_delay = 0.0
                if direction == "down" and link.cut_after >= 0:
                    writer.write(chunk[: link.cut_after])
                    await asyncio.sleep(0.02)  # a reset would discard data that the client has not read yet
                    link.cut()
                    return
                writer.write(chunk)
                if direction == "up":
                    link.has_delayed_request = False
                await writer.drain()
