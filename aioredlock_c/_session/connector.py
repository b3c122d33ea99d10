"""The dials for one connection. Where one is slow another begins beside it, and the first that is ready wins."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Coroutine
from typing import Any

from .._compat.asyncio import start_task
from .._transport.base import Route
from .._transport.errors import names_of
from .._transport.resp import Link

SPACING = 0.05  # seconds between the beginnings of two dials, however many want the connection
BESIDE = 0.5  # the same beside one that is under way
REFUSED = 1.0  # the same after a login that was refused: accounts get locked


class Dials:
    """See the module.

    dial: makes one.
    slow: gives the seconds until another one begins beside it; each further one waits twice as long.
    began: when that one began, by time.monotonic(), whose result `first` gave last.
    """

    def __init__(
        self, route: Route, dial: Callable[[], Coroutine[Any, Any, Link]], slow: Callable[[], float]
    ) -> None:
        self._route, self._dial, self._slow = route, dial, slow
        self._running: dict[asyncio.Task[Link], float] = {}  # when each began
        self._last = 0.0  # when the last one did
        self._called: asyncio.Future[None] | None = None
        self._hurried = False  # somebody came after that
        self.began = 0.0

    def hurry(self) -> None:
        """Somebody new wants the connection: a pause ends, also one that follows the dial under way."""
        self._hurried = True
        if self._called is not None and not self._called.done():
            self._called.set_result(None)

    async def first(self, pause: float) -> Link:
        """The connection that is ready first. Raises the error of a dial that has failed; the others go on.

        pause: seconds until the next one begins.
        """
        loop = asyncio.get_running_loop()
        at, spacing = time.monotonic() + pause, min(SPACING, self._route.longest_pause)
        while True:
            if self._hurried and at < math.inf:  # of a silent server he hears by an attempt of his own
                at = min(at, self._last + BESIDE * bool(self._running))
            at = max(at, self._last + spacing, self._route.refused_at + REFUSED)
            if time.monotonic() >= at:
                self._last, self._hurried = time.monotonic(), False
                self._running[start_task(loop, self._dial())] = self._last
                at = self._last + self._slow() * 2 ** (len(self._running) - 1)
            self._called = loop.create_future()
            waiting: set[asyncio.Future[Any]] = {*self._running, self._called}
            await asyncio.wait(
                waiting,
                timeout=max(at - time.monotonic(), 0),
                return_when=asyncio.FIRST_COMPLETED,
            )
            for dial in self._running:
                if dial.done():
                    self.began = self._running.pop(dial)
                    try:
                        return dial.result()
                    except Exception as error:
                        if "AuthenticationError" in names_of(error):
                            self._route.refused_at = time.monotonic()
                        raise

    def close(self) -> None:
        """Drops what is under way."""
        for dial in self._running:
            dial.cancel()
            dial.add_done_callback(_drop)  # before CPython 3.12 asyncio.wait_for may swallow a cancel
        self._running.clear()


def _drop(dial: asyncio.Task[Link]) -> None:
    if not dial.cancelled() and dial.exception() is None:
        dial.result().transport.abort()
