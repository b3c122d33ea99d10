"""Workarounds for processes with several interpreters, such as those of Apache's mod_wsgi.

Before CPython 3.12, the C part of asyncio has one state for all interpreters, which has two effects. Its cache of the
running loop mistakes a thread for the one with the same number in another interpreter. And its futures and tasks use
the `CancelledError` of the interpreter that imported asyncio first, which no `except` clause of the others matches.
The package's own event loops avoid both. The application's loops cannot.
"""

from __future__ import annotations

import asyncio
import sys
import types
import weakref
from collections.abc import Callable

from .._core import _claim_asyncio, _is_subinterpreter

IS_SUBINTERPRETER = _is_subinterpreter()
_SHARES_ASYNCIO = sys.version_info < (3, 12) and isinstance(
    asyncio._get_running_loop, types.BuiltinFunctionType
)
# Whether futures raise another interpreter's CancelledError. If so, asyncio's set of tasks was created there too, and
# is not an instance of this interpreter's WeakSet class.
HAS_FOREIGN_FUTURES = _SHARES_ASYNCIO and not isinstance(vars(asyncio.tasks)["_all_tasks"], weakref.WeakSet)


def all_tasks() -> set[asyncio.Task[object]]:
    """Like `asyncio.all_tasks`, which fails once the interpreter that created the set of tasks has ended."""
    if not HAS_FOREIGN_FUTURES:
        return asyncio.all_tasks()
    loop = asyncio.get_running_loop()
    tasks = [reference() for reference in vars(asyncio.tasks)["_all_tasks"].data.copy()]
    return {task for task in tasks if task is not None and task._loop is loop and not task.done()}


def claim_asyncio(name: str) -> None:
    """Reserve asyncio locks for this interpreter until it ends. This has an effect only before CPython 3.12.

    Raises:
        RuntimeError: Another interpreter has reserved them. The message names the lock `name`.
    """
    if _SHARES_ASYNCIO and not _claim_asyncio():
        raise RuntimeError(
            f"lock {name!r}: another interpreter of this process already uses asyncio locks, and before CPython 3.12 "
            "asyncio confuses the event loops of different interpreters. Under mod_wsgi, give each application its "
            "own WSGIDaemonProcess and set WSGIApplicationGroup %{GLOBAL}. Or use aioredlock_c.sync, or a newer Python"
        )


def call_before_mod_wsgi_frees_threads(callback: Callable[[], object]) -> None:
    """Call `callback` whenever a process that mod_wsgi is stopping has no request left in this subinterpreter.

    From version 6 on, mod_wsgi frees the state of all threads before the exit handlers run. Its event for the stop is
    the last chance to end the package's threads, but requests may still be running then.
    """
    host = sys.modules.get("mod_wsgi")
    if not IS_SUBINTERPRETER or host is None or getattr(host, "version", ()) < (6,):
        return
    finished: set[object] = set()  # a request stays in `active_requests` for a moment after its event
    stopping = False

    def call_if_idle() -> None:
        if stopping and host.active_requests.keys() <= finished:
            callback()

    def on_stop(name: str, **details: object) -> None:
        nonlocal stopping
        stopping = True
        call_if_idle()

    def on_event(name: str, request_id: object = None, **details: object) -> None:
        if name == "process_stopping":
            # Subscribing only now puts us after the application's subscribers, which may use locks.
            host.subscribe_shutdown(on_stop)
        elif name == "request_finished":
            finished.add(request_id)
            finished.intersection_update(host.active_requests)
            call_if_idle()

    host.subscribe_events(on_event)
