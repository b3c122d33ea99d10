"""The event loop of the I/O thread and of the watchdog thread."""

from __future__ import annotations

import functools
import selectors
from collections.abc import Callable

from .._compat import threads
from .._compat.thread_loop import ThreadLoop
from .callbacks import run_later


class BackgroundLoop(ThreadLoop):
    """An event loop that runs no log handlers."""

    def __init__(self, selector: selectors.BaseSelector, *, native: bool) -> None:
        super().__init__(selector, native=native)
        self.set_debug(False)  # debug mode logs from the loop's thread

    def offload(self, callback: Callable[[], object]) -> None:
        """Run application code on the callback thread."""
        run_later(callback)

    def call_exception_handler(self, context: dict[str, object]) -> None:
        self.offload(functools.partial(super().call_exception_handler, context))

    async def getaddrinfo(
        self, host: bytes | str | None, port: bytes | str | int | None, **hints: int
    ) -> list[threads.AddressInfo]:
        if self.is_native:  # under gevent, the default executor's threads are greenlets, which never run here
            return await threads.getaddrinfo(host, port, **hints)
        return await super().getaddrinfo(host, port, **hints)
