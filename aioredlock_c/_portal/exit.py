"""Release the renewed synchronous locks that no thread can still be using when the program ends."""

from __future__ import annotations

import threading
import weakref

from .._log import log
from .._primitives.hold import KeyHold
from .thread import on_exit

# Not a WeakSet: its callback is Python code, which would swallow an exception from a signal handler.
_holds: set[weakref.ref[KeyHold]] = set()


def release_at_exit(hold: KeyHold) -> None:
    """Register a hold. One with a `timeout` stays on the server, as with redis-py."""
    if hold.options.renewed:
        _holds.add(weakref.ref(hold, _holds.discard))


async def _release_unused() -> None:
    """A daemon thread works until the process ends, so whatever it may be using is left to expire."""
    main = threading.main_thread()
    others_run = any(
        thread is not main and not thread.name.startswith("aioredlock_c") for thread in threading.enumerate()
    )
    for reference in _holds.copy():
        hold = reference()
        if hold is None or hold.remaining() == 0:
            continue
        if hold.thread == main.ident or (hold.thread is None and not hold.in_block and not others_run):
            log.warning("lock %r was never released; it is now, at the end of the program", hold.key)
            hold.abandon()


on_exit(_release_unused)
