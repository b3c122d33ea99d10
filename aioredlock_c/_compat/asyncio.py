"""What we ask of event loops, asyncio's and others."""

from __future__ import annotations

import asyncio
import contextvars
import random
import sys
from collections.abc import Coroutine
from typing import Any, TypeVar

if sys.version_info >= (3, 11):
    from asyncio import timeout as timeout
else:
    from async_timeout import timeout as timeout

T = TypeVar("T")

# For retry delays. The global generator belongs to the application, which may have seeded it. This generator has no
# state, so forked workers also get different delays.
jitter = random.SystemRandom()


def start_task(
    loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, T], **options: Any
) -> asyncio.Task[T]:
    """In a context of its own: it must not keep the caller's alive. Without the loop's task factory: an eager one would
    run the coroutine within this call."""
    task: Any = asyncio.Task
    return contextvars.Context().run(task, coroutine, loop=loop, **options)


def report(loop: asyncio.AbstractEventLoop, error: BaseException, message: str) -> None:
    """What nobody awaits: to the loop's exception handler; KeyboardInterrupt and SystemExit leave the loop."""
    if isinstance(error, Exception):
        loop.call_exception_handler({"message": message, "exception": error})
    else:
        loop.call_soon(_raise, error)


def _raise(error: BaseException) -> None:
    raise error
