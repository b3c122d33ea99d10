"""The standby thread: it renews leases while the event loop that holds them is blocked, and listens to sentinels.

One daemon thread for the process. It sleeps until a lease could be overdue. Where one is, it opens a connection of the
user's own client class, on a small event loop of its own, and renews what that loop has not renewed in time, until the
loop runs again. It needs the GIL: a single call of C code that keeps it for longer than a lease lasts costs the lease.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import functools
import itertools
import math
import os
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any

from .._compat import gevent
from .._compat.asyncio import jitter, timeout
from .._core import Session, _call_pending, _forked, _leak, _scripts, _sessions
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


class _Standby:
    """The thread, from its start to its end."""

    def __init__(self) -> None:
        self._loop = gevent.Loop() if gevent.are_greenlets() else asyncio.SelectorEventLoop()
        self._wanted = asyncio.Event()
        self._tasks: dict[object, asyncio.Task[None]] = {}  # of sessions, and of their routes
        self._main: asyncio.Task[None]
        self._thread: Any = None
        self._is_started = False
        self._runs = itertools.count()

    def look(self) -> None:
        """Has it look at once; from any thread. The first call starts it.

        Raises RuntimeError where there can be no thread, and what a signal's handler raises meanwhile: the next call
        then does what is left to do.
        """
        if not self._is_started and not self._loop.is_running():
            make: Any = gevent.Thread if gevent.are_greenlets() else threading.Thread
            self._thread = make(target=self._run, name="aioredlock_c standby", daemon=True)
            handled = sys.exc_info()[1]
            try:
                self._thread.start()
            except RuntimeError as error:
                if error.__context__ is not handled:  # a handler has raised that, and threading this one
                    raise error.__context__ from None  # type: ignore[misc]
                self._loop.close()
                raise
        self._is_started = True
        self._loop.call_soon_threadsafe(self._wanted.set)

    def stop(self) -> None:
        """Returns when the thread has ended."""
        if self._thread is None:
            return
        self._loop.call_soon_threadsafe(lambda: self._main.cancel())
        if self._thread.ident is not None:
            self._thread.join(LIMIT)
        if self._thread.is_alive():
            _leak(self)  # the child of a fork must not close its loop

    def _run(self) -> None:
        if next(self._runs) > 0:  # a start was interrupted when the thread was there already
            return
        self._main = self._loop.create_task(self._work())
        with contextlib.suppress(asyncio.CancelledError):
            self._loop.run_until_complete(self._main)
        self._loop.close()

    async def _work(self) -> None:
        try:
            while True:
                self._wanted.clear()
                timer = self._loop.call_later(self._start_tasks(), self._wanted.set)
                await self._wanted.wait()
                timer.cancel()
        finally:
            # Again, and all of them: before CPython 3.12 asyncio.wait_for may swallow a cancel, or leave its task.
            while tasks := asyncio.all_tasks() - {self._main}:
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
        self._wanted.set()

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


# ---- the thread of this process ----

_standby: _Standby | None = None
_starting = threading.RLock()  # loops in several threads may want it at once
_forking = False
_forks = 0  # that this process has begun
_over = 0  # how many it had begun when the last one was over
_process = os.getpid()
others: list[Any] = []  # threads of ours besides this one: they pause for forks, too


def look() -> None:
    """A lease could be overdue earlier than the thread knows; starts the thread where there is none."""
    global _standby
    with _starting:
        if _standby is None and _forking:
            return
        _standby = _standby or _Standby()
        try:
            _standby.look()
        except RuntimeError as error:
            _standby = None
            log.warning(
                "cannot start the standby thread: leases will not be renewed while the event loop is blocked (%s)",
                error,
            )


def forks() -> int:
    """How often this process has forked so far, as far as Python knows."""
    return _forks


def _stop() -> None:
    global _standby
    with _starting:
        standby, _standby = _standby, None
    if standby is not None:
        standby.stop()


def _before_fork() -> None:
    """CPython warns of a fork while threads run, and rightly so."""
    global _forking, _forks
    _forks += 1
    _forking = True
    _stop()
    for other in others:
        other.pause()


def _after_fork_in_parent() -> None:
    # CPython counts the threads after all hooks: the main thread starts ours when the fork is over. Another one does it
    # at once: CPython warns of its fork anyhow, and the main one may be blocked.
    global _over
    _over = _forks
    if threading.current_thread() is not threading.main_thread():
        _go_on()


def _go_on() -> None:
    """A fork is over. The call may come late: within the next fork, or in a child, before its hook."""
    global _forking
    if os.getpid() != _process or _over != _forks:
        return
    _forking = False
    for other in others:
        other.resume()
    if _sessions():
        look()


def forget() -> None:
    """This process is a child: whatever ran in its parent does not run here."""
    global _standby, _starting, _forking, _forks, _process
    _process = os.getpid()
    _starting = threading.RLock()
    _leak([_standby, *others])  # their loops share descriptors with the parent's
    _standby = None
    others.clear()
    _forking = False
    _forks += 1


def notice_fork(alone: bool = False) -> None:
    """In a child: at once, while it is alone, or at its first lock if the server forks without Python's hooks, as uWSGI
    does."""
    if os.getpid() != _process:
        forget()  # also where the parent has no session whose end would do that
        _forked(alone)


if sys.platform != "win32":
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent)
    os.register_at_fork(after_in_child=functools.partial(notice_fork, True))
    # Not from within that function: CPython 3.13 makes pending calls at the next step in Python, which is there.
    os.register_at_fork(after_in_parent=functools.partial(_call_pending, _go_on))
atexit.register(_stop)
