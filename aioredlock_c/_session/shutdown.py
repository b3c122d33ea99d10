"""The end of a session: when somebody asks for it, and in time where its loop ends."""

from __future__ import annotations

import asyncio
import contextlib
from asyncio import sleep  # tests of programs replace asyncio.sleep
from collections.abc import AsyncGenerator, Callable, Coroutine
from typing import Any, TypeVar

from .._compat.asyncio import start_task
from .._core import Session
from .._transport.connect import reset
from .._transport.resp import Link

T = TypeVar("T")
DRAIN = 1.0  # seconds that a session which ends waits for releases ...
LEAVE = 0.5  # ... of which holders have so many to leave by themselves, where the loop shuts down
CLOSE = 0.5  # seconds for a transport to close in peace
STEP = 0.002  # seconds between two looks meanwhile


class _Farewell(asyncio.Protocol):
    """Takes over a transport that is being closed, until it has."""

    def __init__(self, shutdown: Shutdown, link: Link) -> None:
        self._shutdown, self._link = shutdown, link  # which must not be collected before

    def connection_lost(self, error: Exception | None) -> None:
        self._shutdown._has_ended(self)


class _Name(str):
    """Of a hook that begins. Only a loop that has shut its generators down shows it, in a warning: this comes first.
    test_a_generator_of_the_users_takes_a_lock_at_its_end fails without it."""

    def __str__(self) -> str:
        raise ResourceWarning


class Shutdown:
    """Knows what has to end before a session's loop may close: its tasks, and its transports.

    The hook is a generator left running on the loop, which `loop.shutdown_asyncgens()` closes. So the session learns of
    the end of its loop in time to release what is held, and to close.

    is_late: the loop has closed its generators: one of the user's takes a lock at its end.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._tasks: set[asyncio.Task[Any]] = set()
        self._farewells: set[_Farewell] = set()
        self.is_late = self.loop_ends = False
        hook: Any = self._wait_for_the_loop()
        name, hook.__qualname__ = hook.__qualname__, _Name()
        with contextlib.suppress(StopIteration):
            try:
                hook.asend(None).send(None)
            except ResourceWarning:
                self.is_late = True
                hook.asend(None).send(None)
        hook.__qualname__ = name
        self._hook = hook

    async def _wait_for_the_loop(self) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            self.loop_ends = True
            self._session._abandon()
            await self.run(LEAVE)

    def start(
        self, coroutine: Coroutine[Any, Any, T], done: Callable[[asyncio.Task[T]], None]
    ) -> asyncio.Task[T]:
        """A task that ends with the session. done: called afterwards."""
        task = start_task(self._session.loop, coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._has_ended)
        task.add_done_callback(done)
        return task

    def leave(self, link: Link, orderly: bool) -> None:
        """Gives a connection up: its end concerns nobody else any more."""
        farewell = _Farewell(self, link)
        self._farewells.add(farewell)
        link.transport.set_protocol(farewell)
        if orderly:
            link.transport.close()
        else:
            reset(link.transport)

    def _has_ended(self, what: Any) -> None:
        self._tasks.discard(what)
        self._farewells.discard(what)
        self._end_hook()

    def _is_over(self) -> bool:
        return self._session._ended and not self._tasks and not self._farewells

    def _end_hook(self) -> None:
        """It ends with the session, when nothing is left to wait for."""
        if self._is_over() and not self._hook.ag_running:
            with contextlib.suppress(StopIteration):
                self._hook.aclose().send(None)

    def finish(self) -> None:
        """The session has ended: so does all that it has begun."""
        for task in self._tasks:
            task.cancel()
        self._end_hook()

    async def run(self, leave: float = 0.0) -> None:
        """Releases what the session holds, and closes it.

        leave: seconds for the user's generators that the loop closes too, which may hold or take locks.
        """
        session = self._session
        end = session.loop.time() + DRAIN
        try:
            await self._until(session._is_idle, leave)
            session._retire()
            await self._until(session._is_idle, end - session.loop.time())
        finally:
            session._close()
        await self._until(self._is_over, CLOSE)

    async def _until(self, condition: Callable[[], bool], seconds: float) -> None:
        """Waits until that is true, for so long at most."""
        end = self._session.loop.time() + seconds
        while not condition() and self._session.loop.time() < end:
            await sleep(STEP)
