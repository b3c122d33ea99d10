"""Run a callback when an event loop shuts down, for which asyncio has no interface."""

from __future__ import annotations

import contextlib
import types
from collections.abc import AsyncGenerator, Awaitable, Callable


class ShutdownHook:
    """Awaits `callback()` when the running loop shuts down. The caller must keep this object alive.

    Runners such as `asyncio.run()` call `loop.shutdown_asyncgens()`. The hook is therefore a suspended asynchronous
    generator with the callback in its `finally` clause.
    """

    def __init__(self, callback: Callable[[], Awaitable[None]]) -> None:
        self.too_late = False  # the loop has already begun to shut down, and will not run the callback
        self._armed = True
        self._generator = generator = self._wait(callback)
        assert isinstance(generator, types.AsyncGeneratorType)
        name, generator.__qualname__ = generator.__qualname__, _ShutdownDetector()
        try:
            first_step = generator.asend(None)  # registers the generator with the loop
        except _AlreadyShutDownError:
            self.too_late = True
            first_step = generator.asend(None)
        generator.__qualname__ = name
        with contextlib.suppress(StopIteration):
            first_step.send(None)

    async def _wait(self, callback: Callable[[], Awaitable[None]]) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            if self._armed:
                self._armed = False
                await callback()

    def cancel(self) -> None:
        """Remove the hook, unless its callback has started."""
        if self._armed:
            self._armed = False
            with contextlib.suppress(StopIteration):
                self._generator.aclose().send(None)


class _AlreadyShutDownError(Exception):
    pass


class _ShutdownDetector(str):
    """A generator name that raises when it is formatted.

    A loop that has shut down its generators warns about each new one, by name. On uvloop that is the only sign of
    this state. Raising detects it and prevents the warning, without touching the process's warning filters.
    """

    def __str__(self) -> str:
        raise _AlreadyShutDownError
