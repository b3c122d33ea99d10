"""The standby thread: it renews leases while the event loop that holds them is blocked, and listens to sentinels.

One daemon thread for the process. It sleeps until a lease could be overdue. Where one is, it opens a connection of the
user's own client class, on a small event loop of its own, and renews what that loop has not renewed in time, until the
loop runs again. It needs the GIL: a single call of C code that keeps it for longer than a lease lasts costs the lease.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any

from .. import _process
from .._background.callbacks import run_later
from .._background.loop import BackgroundLoop
from .._compat import gevent
from .._compat.asyncio import jitter, timeout
from .._compat.cpython import leak
from .._core import Session, _scripts, _sessions
from .._log import log
from .._transport.base import Route
from .._transport.resp import Link, Refusal, ask
from .connector import Dials

RENEW = _scripts()["RENEW"][0]  # answers 1, renewed; 0, the key is another's; -1, it is gone
LIMIT = 1.0  # seconds that an answer may take; another dial begins beside one that takes longer
PAUSE = 0.05  # seconds at most after one that failed
BLOCKED = 0.1  # seconds: a loop that takes longer to run a callback is blocked

# name, value, token, ttl, sent_at: as Session._overdue gives them
Lease = tuple[bytes, bytes, bytes, int, int]


class _WatchdogLoop(BackgroundLoop):
    """An event loop that needs no greenlets: none would be scheduled on the watchdog's system thread."""

    async def getaddrinfo(
        self, host: bytes | str | None, port: bytes | str | int | None, **hints: int
    ) -> list[gevent.AddressInfo]:
        return await gevent.getaddrinfo(host, port, **hints)

    def offload(self, callback: Callable[[], object]) -> None:
        if not gevent.are_greenlets():
            return run_later(callback)
        for session in _sessions():  # their loops run on the application's thread
            if session.loop.is_running():
                with contextlib.suppress(RuntimeError):  # closed just now
                    session.loop.call_soon_threadsafe(run_later, callback)
                    return


class _Watchdog:
    """One run of the thread, until a fork or exit."""

    def __init__(self) -> None:
        self._loop = _WatchdogLoop(gevent.native_selector())
        self._wakeup = asyncio.Event()
        self._tasks: dict[object, asyncio.Task[None]] = {}  # by session or route
        self._thread: gevent.NativeThread | None = None
        self._started = False
        self._stopping = False
        self._claimed = gevent.native_lock()  # by the thread that runs the loop

    def wake(self) -> None:
        """Make the thread check all sessions now. If a signal interrupts its start, the next call completes it.

        Raises:
            RuntimeError: The thread cannot be started.
        """
        if not self._started and not self._claimed.locked():
            self._thread = gevent.NativeThread(self._run, "aioredlock_c standby")
            try:
                self._thread.start()
            except RuntimeError:
                self._loop.close()
                raise
        self._started = True
        self._loop.call_soon_threadsafe(self._wakeup.set)

    def stop(self) -> None:
        """End the thread and wait for it."""
        self._stopping = True
        with contextlib.suppress(RuntimeError):  # the thread has already closed its loop
            self._loop.call_soon_threadsafe(self._wakeup.set)
        if self._thread is not None:
            self._thread.join(_process.JOIN_TIMEOUT)
        if not self._loop.is_closed():
            leak(self)

    def _run(self) -> None:
        if self._claimed.acquire(blocking=False):  # an interrupted start may have left a second thread
            self._loop.run_until_complete(self._work())
            self._loop.close()

    async def _work(self) -> None:
        try:
            while not self._stopping:
                self._wakeup.clear()
                timer = self._loop.call_later(self._start_tasks(), self._wakeup.set)
                await self._wakeup.wait()
                timer.cancel()
        finally:
            # Again, and all of them: before CPython 3.12 asyncio.wait_for may swallow a cancel, or leave its task.
            while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks, timeout=0.01)

    def _start_tasks(self) -> float:
        """One for each session with something overdue or with Sentinel. Returns the seconds until the next look."""
        delay = math.inf
        for session in _sessions():
            route = session.route
            if session.loop.is_closed() or not route.has_standby:
                continue
            if route.address is not None:
                self._start(route, route.watch)
            wait, _ = session._overdue(False)
            if wait <= 0:
                self._start(session, self._keep, session)
            else:
                delay = min(delay, wait)
        return delay

    def _start(self, owner: object, work: Callable[..., Coroutine[Any, Any, None]], *arguments: Any) -> None:
        if owner not in self._tasks:
            task = self._tasks[owner] = self._loop.create_task(work(*arguments))
            task.add_done_callback(functools.partial(self._ended, owner))

    def _ended(self, owner: object, task: asyncio.Task[None]) -> None:
        del self._tasks[owner]
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("the standby thread failed", exc_info=error)
        self._wakeup.set()

    async def _keep(self, session: Session) -> None:
        """Renews what is overdue until the session's loop runs again, or nothing is left to renew."""
        route, running = session.route, asyncio.Event()
        try:
            _when_it_runs(session, lambda: self._loop.call_soon_threadsafe(running.set))
        except RuntimeError:  # the loop was closed just now
            return
        link: Link | None = None
        dials, pause = Dials(route, lambda: route.connect(**route.login), lambda: LIMIT), 0.0
        try:
            while not running.is_set():
                wait, _ = session._overdue(False)
                if wait == math.inf:
                    return
                if wait > 0:
                    with contextlib.suppress(asyncio.TimeoutError):
                        async with timeout(wait):
                            await running.wait()
                    continue
                try:
                    link = link or await dials.first(pause)
                    # Connect first, then take: what is taken counts as sent.
                    await _renew(session, link, session._overdue(True)[1])
                    keep = route.address is None  # else there may be another server by the next time
                except Exception as error:
                    log.debug("the standby thread could not renew leases: %s", route.readable(repr(error)))
                    keep, pause, route.login = False, jitter.uniform(PAUSE / 2, PAUSE), {}
                if link is not None and not keep:
                    link.transport.abort()
                    link = None
        finally:
            dials.close()
            if link is not None:
                link.transport.abort()


def _when_it_runs(session: Session, callback: Any) -> None:
    """Has the session's loop call it, and log for how long it was blocked."""
    asked, blocked_since = time.monotonic(), time.monotonic() - session._quiet()

    def runs() -> None:
        now = time.monotonic()
        if now - asked > BLOCKED:
            log.warning(
                "event loop blocked for up to %.3f s: a standby thread renewed the locks, for stall_limit seconds at "
                "most; call what blocks through asyncio.to_thread",
                now - blocked_since,
            )
        with contextlib.suppress(RuntimeError):  # the standby thread has ended meanwhile
            callback()

    session.loop.call_soon_threadsafe(runs)


async def _renew(session: Session, link: Link, leases: list[Lease]) -> None:
    """Sends one renewal for each lease, and gives every answer, or that there is none, to the session."""
    commands = [("EVAL", RENEW, 1, name, value, -(-ttl // 1_000_000)) for name, value, _, ttl, _ in leases]
    answers: list[Any] = []
    waiting = leases[::-1]
    try:
        answers = await ask(link, commands, LIMIT)
        for command, answer in zip(commands, answers, strict=True):
            if isinstance(answer, Refusal) and answer.startswith(("MOVED ", "ASK ")):
                answer = await _renew_there(session.route, answer, command)
            session._renewed(waiting.pop(), answer if isinstance(answer, int) else None)
    finally:
        while waiting:
            session._renewed(waiting.pop(), None)
    if answers and isinstance(answers[-1], Exception):
        raise answers[-1]


async def _renew_there(route: Route, refusal: str, command: tuple[Any, ...]) -> Any:
    """Sends one renewal to another node of a cluster; refusal: "MOVED 3999 127.0.0.1:6381", whose key it is now."""
    try:
        link = await route.connect_to(refusal)
    except Exception as error:
        return error
    try:
        return (await ask(link, [("ASKING",), command], LIMIT))[1]
    finally:
        link.transport.abort()


class _WatchdogService:
    """The watchdog's `_process.Service`."""

    def __init__(self) -> None:
        self._watchdog: _Watchdog | None = None
        self._mutex = threading.RLock()  # loops in several threads may start the watchdog at once

    def wake(self) -> None:
        with self._mutex:
            if self._watchdog is None and _process.is_forking():
                return
            self._watchdog = self._watchdog or _Watchdog()
            try:
                self._watchdog.wake()
            except RuntimeError:
                self._watchdog = None
                raise

    def pause(self) -> None:
        self.stop()

    def resume(self) -> None:
        if _sessions():
            wake()

    def abandon(self) -> None:
        leak(self._watchdog)
        self._watchdog = None
        self._mutex = threading.RLock()

    def stop(self) -> None:
        with self._mutex:
            watchdog, self._watchdog = self._watchdog, None
        if watchdog is not None:
            watchdog.stop()


_service = _WatchdogService()
_process.register(_service)


def wake() -> None:
    """Make the watchdog check all sessions now, and start its thread if necessary. Any thread may call this."""
    _process.abandon_services()
    try:
        _service.wake()
    except RuntimeError as error:
        log.warning(
            "cannot start the standby thread: leases will not be renewed while the event loop is blocked (%s)",
            error,
        )
