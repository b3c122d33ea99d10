"""Find out where a task is suspended. `Task.get_stack()` has only the outermost frame."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from types import AsyncGeneratorType, CoroutineType, GeneratorType, TracebackType


def await_chain(task: asyncio.Task[object]) -> Iterator[object]:
    """Yield the coroutines and generators in which a task is suspended, from the outermost to any unknown wrapper."""
    awaitable: object = task.get_coro()
    # The task may be running a nested event loop. Asking a running coroutine what it awaits can crash CPython 3.11.
    while True:
        if isinstance(awaitable, CoroutineType) and not awaitable.cr_running:
            yield awaitable
            awaitable = awaitable.cr_await
        # `ag_running` would also be true during an `await`.
        elif isinstance(awaitable, AsyncGeneratorType) and not getattr(awaitable.ag_frame, "f_back", None):
            yield awaitable
            awaitable = awaitable.ag_await
        elif isinstance(awaitable, GeneratorType) and not awaitable.gi_running:
            yield awaitable
            awaitable = awaitable.gi_yieldfrom
        elif type(awaitable).__name__ in ("anext_awaitable", "async_generator_asend", "coroutine_wrapper"):
            awaitable = referents(awaitable)[0]  # no attribute leads to what they wrap
        else:
            return


def referents(owner: object) -> list[object]:
    """Return the objects to which `owner` refers, including those that no attribute shows."""
    import gc  # importing the package loads no further module

    return gc.get_referents(owner)


def traceback_of(task: asyncio.Task[object]) -> TracebackType | None:
    """Return the traceback that an exception would have at the task's current `await`."""
    traceback = None
    for each in reversed(list(await_chain(task))):
        for name in "cr_frame", "ag_frame", "gi_frame":
            if (frame := getattr(each, name, None)) is not None:
                traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno)
    return traceback
