"""One session: it joins the engine, the connection and the event loop of all locks of a client's pool.

The C type beneath has the engine and the codec (src/python/session_type.c). `_core.pyi` lists what each side calls of
the other.
"""

from __future__ import annotations

import asyncio
import functools
import math
import os
import weakref
from typing import TYPE_CHECKING, Any

from .. import _process
from .._compat.asyncio import report
from .._core import Lock, _leak, _session_of
from .._core import Session as Core
from .._log import log, printable
from .._transport.base import Route
from .._transport.connect import reset
from .._transport.detect import encoded, encoding_of, pool_for, pools_of, route_of
from .._transport.errors import is_outage
from .._transport.resp import Link, packed
from ..losses import loss_error
from ..owner import channel_of, owner_label, process
from . import stats, watchdog
from .connector import Dials
from .outage import SPREAD, Outage
from .probe import can_queue
from .shutdown import Shutdown

SLOW = 1.0  # seconds: where a dial takes longer another one begins beside it
LATE = 0.005  # seconds: a timer that fires so late means that the loop was blocked


class Session(Core, asyncio.BufferedProtocol):
    """See the module. Made by `session_of`."""

    def __init__(self, route: Route, pool: object, name: str) -> None:
        encoding = encoding_of(pool)  # raises for an unknown one, before anything begins
        self._encode = None if encoding == "utf-8" else functools.partial(encoded, encoding)
        self.route = route
        # Of extensions: the loop does not keep the tasks that wait.
        self.futures: set[asyncio.Future[Any]] = set()
        self._link: Link | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._due = 0.0  # when the timer is to fire, on the loop's clock
        self._dialling_task: asyncio.Task[None] | None = None
        self._dials = Dials(route, self._open, self._beside)
        self._pause = 0.0  # seconds before the next dial
        self._outage = outage = Outage(self, route)
        self._refuses, self._serves, self._error = outage.refused, outage.ends, outage.error_of
        self._name = name  # of a lock there, to ask new connections with
        self._shutdown = Shutdown(self)
        self._cluster = route.is_cluster
        loop, late = asyncio.get_running_loop(), self._shutdown.is_late
        reference = weakref.ref(pool, lambda _: self._ended or self._wake())  # it ends when its pool is gone
        # Last: from now on every lock of this pool finds it.
        patience = max(route.patience, min(SPREAD, route.longest_pause))  # one failure says little
        times = route.reply_timeout, route.dial_timeout, patience
        super().__init__(loop, reference, *times, route.retries, owner_label(), route.repeats, late)

    def __del__(self) -> None:
        super().__del__()
        if not self._ended:
            stats.remember(self)

    # ---- from any thread ----

    def _wake(self) -> bool:
        """Has the loop call _flush; False where it is closed.

        In debug mode uvloop looks at the topmost frame: let it be this one. CPython 3.11 also collects while it makes a
        coroutine, and the frame of that one, once it was looked at, is broken.
        """
        if self.loop.is_closed():
            return False
        self.loop.call_soon_threadsafe(self._flush)
        return True

    def _watch(self) -> None:
        if self.route.has_standby:
            watchdog.wake()
        else:
            log.info(
                "locks over a relay: a busy lock is polled for, and a blocked event loop renews no lease"
            )

    # ---- the timer ----

    def _arm(self, seconds: float) -> None:
        """Has _tick called in so many seconds, and not before."""
        if self._timer is not None:
            self._timer.cancel()
        seconds = max(seconds, 0.001)  # 0 would overtake the loop's other timers, as asyncio.timeout's
        self._due = self.loop.time() + seconds
        self._timer = self.loop.call_later(seconds, self._fired)

    def _fired(self) -> None:
        self._timer = None
        if self.loop.time() - self._due > LATE and self._is_busy():
            # The loop was blocked: first it reads the replies that wait in the socket. uvloop runs callbacks before it
            # polls, asyncio after: two iterations.
            self.loop.call_soon(self.loop.call_soon, self._tick)
        else:
            self._tick()

    # ---- the connection ----

    def _dial(self) -> None:
        """A connection is wanted; or somebody new waits for it, who ends a pause."""
        if self._dialling_task is None:
            self._dialling_task = self._shutdown.start(self._connect(), self._dialled)
        else:
            self._dials.hurry()

    async def _connect(self) -> None:
        """Dials until a connection stands, or nobody wants one any more."""
        pause = self._pause
        try:
            while self._wants():
                try:
                    return self._take(await self._dials.first(pause))
                except Exception as error:
                    pause = self._outage.failed(error, self._dials.began)
        finally:
            self._dials.close()

    async def _open(self, questions: int = 2) -> Link:
        """One dial: a connection that serves. questions: so many may be asked for a queue at the cost of their life."""
        forks = _process.fork_count()
        link: Link = await self.route.dial(self)
        if link.reader is None:  # a relay's
            return link
        if self.route.address is not None:
            watchdog.wake()  # it watches for another server
        try:
            channel = await can_queue(link, self.route, self._name, questions > 0)
        except BaseException:
            link.transport.abort()
            raise
        if channel is not None and forks == _process.fork_count():
            return link._replace(channel=channel)
        reset(link.transport, shared=True)  # perhaps with a child that was forked meanwhile
        return await self._open(questions - (channel is None))

    def _beside(self) -> float:
        """Seconds until another dial begins beside one; a relay's client does that itself."""
        return min(SLOW, self._dial_limit()) if self.route.has_standby else math.inf

    def _take(self, link: Link) -> None:
        """The session becomes the connection's protocol."""
        reader, transport = link.reader, link.transport
        # At its end the old protocol has left the transport half open: nothing would ever be heard of it.
        if reader is not None and (reader._buffer or reader.at_eof() or transport.is_closing()):
            transport.abort()
            raise self.route.errors.ConnectionError("The server hangs up, or says more than it was asked")
        transport.set_protocol(self)
        self._link = link
        if self.route.address is not None:
            self.route.address = link.address
        self._outage.connected(self._dials.began)
        # Tasks do not run within the calls of a relay, or of TLS.
        direct = reader is not None and transport.get_extra_info("ssl_object") is None
        self._connected(link.write, link.channel, direct)
        if link.channel != 0 and not self._cluster:  # `who` finds the process by this one
            link.write(packed("SUBSCRIBE", channel_of(self._tag) + process()))

    def _dialled(self, task: asyncio.Task[None]) -> None:
        self._dialling_task = None
        self._dialling = False
        if self._ended:
            return
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self._report(error, "could not connect to the lock server")
            self.loop.call_later(SPREAD, self._flush)
        else:
            self._flush()  # cancelled by somebody else, or wanted anew since the task looked last

    def _redirect(self, request: int, command: bytes) -> None:
        """The server has said that another one has the key of this command."""
        self._shutdown.start(self.route.send(command), functools.partial(self._has_redirected, request))

    def _has_redirected(self, request: int, task: asyncio.Task[int]) -> None:
        error = None if task.cancelled() else task.exception()
        if self._ended:
            return
        if isinstance(error, ReferenceError):  # nobody else can send it: the key will expire
            self._close()
        elif error is not None and is_outage(error):  # was it executed? As after a cut
            self._replace()
        else:
            self._redirected(request, None if task.cancelled() or error is not None else task.result())

    def move(self) -> None:
        """Another server is the master: what is held is renewed there, and who waits tries there."""
        log.info("there is a new primary: the locks move there")
        if self._link is not None:
            self._outage.connected(None)
            self._reset()
        elif self._dialling_task is not None:
            self._dialling_task.cancel()  # it may wait, or dial the former one
        self._flush()

    def log_in(self, command: bytes) -> None:
        """The client has new credentials. This connection goes on with them, and who waits keeps the place."""
        if self._login:  # the answer to the last ones is awaited still
            self._replace(True)
        elif self._link is not None:
            self._login = self._unanswered + 1
            self._link.transport.write(command)

    def _readable(self, text: bytes) -> str:
        shown: str = self.route.readable(text.decode(errors="replace"))
        return shown

    def _reset(self, orderly: bool = False) -> None:
        self._leave(orderly)
        self._cut()

    def _replace(self, orderly: bool = False) -> None:
        """Another connection is to take the place of this one."""
        self._reset(orderly)
        self._flush()

    def connection_lost(self, error: Exception | None) -> None:
        """Called by the transport."""
        if self._link is not None:
            self._link = None
            self._cut()
            self._flush()

    def _cut(self) -> None:
        self._disconnected()
        self._pause = self._outage.cut()

    def _leave(self, orderly: bool) -> None:
        link, self._link = self._link, None
        if link is not None:
            self._shutdown.leave(link, orderly)

    # ---- the end ----

    def _close(self) -> None:
        """For good: it is idle, its client or its loop is gone, or the user asks for it."""
        if self._ended:
            return
        orderly = self._is_idle()
        stats.remember(self)
        self._end()
        if self._timer is not None:  # it keeps the session
            self._timer.cancel()
        self._leave(orderly)
        self._shutdown.finish()

    def _inherited(self) -> None:
        """This process is a child: the socket is the parent's. It is silenced here, and nothing is ever finalized:
        closing a transport would make the parent's loop deaf."""
        _process.abandon_services()
        socket = None if self._link is None else self._link.transport.get_extra_info("socket")
        if socket is not None and socket.fileno() >= 0:
            null = os.open(os.devnull, os.O_RDWR)
            os.dup2(null, socket.fileno())
            os.close(null)
        _leak(dict(vars(self)))

    # ---- what happened to locks ----

    def _notes(self, notes: list[tuple[Lock, str, int, str | Exception | None, Any, Any]]) -> None:
        """Holds that have ended, and answers to extensions: (lock, cause, reason, server's error, watch, future of the
        extensions)."""
        for lock, cause, reason, refusal, watch, extending in notes:
            try:
                if cause == "lost":
                    lock._lost(self.loop, watch, loss_error(lock, reason, refusal))
                elif cause == "closed" and self._shutdown.loop_ends:
                    lock._outlives_loop()
            except Exception as error:  # of a log handler: the next lock's loss is reported all the same
                self._report(error, "the loss of a lock could not be reported")
            if extending is not None and not extending.done():
                extending.set_result((cause, refusal))

    def _slow(self) -> None:
        log.warning(
            "a lease expired before the server's reply was read: choose a longer one (ex of Redisson, timeout of Lock)"
        )

    def _refused(self) -> None:
        log.warning("the server closes the connection of locks: %s", printable(self._refusal or ""))

    def _report(self, error: BaseException, message: str) -> None:
        report(self.loop, error, message)


if TYPE_CHECKING:
    from .._core import _SessionCalls

    _checked: type[_SessionCalls] = Session


def session_of(redis: Any, name: str, refusal: str | Exception | None = None) -> Session:
    """The session on the running loop for the lock of this name, made where there is none.

    It belongs to the client's pool, or to one node of a cluster. refusal: what another node has said of the key.
    """
    pool = pool_for(redis, name, None if refusal is None else str(refusal))
    found: Any = _session_of(pool)
    return Session(route_of(redis, pool), pool, name) if found is None else found


async def aclose(redis: object) -> None:
    """Releases what this loop holds through a client and closes our connection to its server now.

    Never required: the connection closes by itself when its client is gone, when it is idle, and when the loop shuts
    down. Waiters of this loop end with an error. The client itself stays open, and a lock of it that is acquired later
    opens a connection anew.

    redis: the client that was given to the lock.
    Raises TypeError for a client that is not supported.
    """
    for pool in pools_of(redis):
        session: Any = _session_of(pool)
        if session is not None:
            await session._shutdown.run()
