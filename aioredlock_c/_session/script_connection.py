"""A session's second connection, for scripts that the engine does not know. It is opened on demand.

The client's pool is no substitute: it may be exhausted, closed already, or bound to another event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from .._compat.event_loop import timeout
from .._core import Session
from .._transport.base import Route
from .._transport.errors import with_message
from .._transport.queries import Script
from .._transport.resp import ErrorReply, Link, Reply, pipeline
from .shutdown import Shutdown


class ScriptConnection:
    """Pipelines the scripts that have accumulated. It does not follow the redirects of a cluster."""

    def __init__(self, session: Session, route: Route, shutdown: Shutdown) -> None:
        self.link: Link | None = None
        self._session, self._route, self._shutdown = session, route, shutdown
        self._queue: list[tuple[Sequence[object], asyncio.Future[Reply | Exception]]] = []
        self._sending = False

    async def run(self, script: Script, keys: Sequence[bytes], arguments: Sequence[str]) -> list[str]:
        """Run a script that returns a flat array, and return its elements as text. Raises the client's error."""
        reply = await self._send("EVALSHA", script.sha, len(keys), *keys, *arguments)
        if isinstance(reply, ErrorReply) and reply.startswith("NOSCRIPT"):
            reply = await self._send("EVAL", script.text, len(keys), *keys, *arguments)
        if isinstance(reply, list):
            return [each.decode() if isinstance(each, bytes) else str(each) for each in reply]
        if isinstance(reply, Exception):  # other callers may raise it too
            raise with_message(reply, str(reply))
        self.close()  # after READONLY or NOAUTH, only a new connection helps
        raise self._route.server_error(str(reply))

    def close(self) -> None:
        """Close the connection. Unanswered scripts fail, and the next one reconnects."""
        link, self.link = self.link, None
        if link is not None and link.reader is not None and not link.transport.is_closing():
            self._shutdown.close_connection(link, graceful=False)
            link.reader.feed_eof()

    def _send(self, *command: object) -> asyncio.Future[Reply | Exception]:
        reply: asyncio.Future[Reply | Exception] = asyncio.get_running_loop().create_future()
        self._queue.append((command, reply))
        if not self._sending:
            self._sending = True
            self._shutdown.start_task(self._send_queue(), self._on_sender_done)
        return reply

    async def _send_queue(self) -> None:
        while self._queue:
            link = await self._connected()
            commands = [command for command, _ in self._queue]
            for reply in await pipeline(link, commands, self._route.reply_timeout):
                if isinstance(reply, asyncio.TimeoutError):
                    raise reply
                if isinstance(reply, Exception):
                    raise self._route.errors.ConnectionError("the connection was lost")
                self._finish_oldest(reply)
        self._sending = False

    async def _connected(self) -> Link:
        link = self.link
        if link is None or link.reader is None or link.reader.at_eof() or link.transport.is_closing():
            self.close()
            async with timeout(self._route.connect_timeout):
                link = self.link = await self._route.connect()
        if self._session._ended:  # nothing would close the connection
            raise self._route.errors.ConnectionError("the connection was closed")
        return link

    def _on_sender_done(self, sender: asyncio.Task[None]) -> None:
        errors = self._route.errors
        error = asyncio.CancelledError() if sender.cancelled() else sender.exception()
        if error is None:
            return
        if isinstance(error, asyncio.TimeoutError):
            error = errors.TimeoutError("the server did not answer in time")
        elif not isinstance(error, Exception):
            error = errors.ConnectionError("the connection was closed")
        self._sending = False
        self.close()
        while self._queue:
            self._finish_oldest(error)

    def _finish_oldest(self, outcome: Reply | Exception) -> None:
        _, reply = self._queue.pop(0)
        if not reply.done():
            reply.set_result(outcome)
