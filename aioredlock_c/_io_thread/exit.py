"""Release the renewed synchronous locks that no thread can still be using when the program ends."""

from __future__ import annotations

import threading
import weakref
from asyncio import sleep  # applications' tests replace asyncio.sleep

from .._compat import threads
from .._holds.key import KeyHold
from .._log import log
from .call import cancel_pending
from .thread import DRAIN_POLL_INTERVAL, on_exit

WAITER_GRACE = 5.0  # seconds until a cancelled waiter gets its error; normally the process has ended by then

# Not a WeakSet: its callback is Python code, which would swallow an exception from a signal handler.
_holds: set[weakref.ref[KeyHold]] = set()


def release_at_exit(hold: KeyHold) -> None:
    """Have a hold released at exit. A hold with a `timeout` is left to expire instead, as with redis-py."""
    if hold.options.renewed:
        _holds.add(weakref.ref(hold, _holds.discard))


async def _release_unused() -> None:
    """Cancel pending calls and release forgotten holds. This runs on the I/O thread after all `atexit` handlers.

    A daemon thread works until the process ends, so any lock that it may be using is left to expire.
    """
    main = threads.main_idents()
    others = [
        each
        for each in threading.enumerate()
        if each.ident not in main and not each.name.startswith("aioredlock_c")
    ]
    # In a child of multiprocessing, non-daemon threads may still be running, and their calls must complete.
    if all(thread.daemon for thread in others):
        if others:
            await sleep(DRAIN_POLL_INTERVAL)  # let calls that they have just made arrive
        # A lock that a daemon thread got now would stay locked, with its work cut off.
        cancel_pending(RuntimeError("Cannot complete a lock operation: the program is exiting"), WAITER_GRACE)
        await sleep(0)  # cancelled tasks leave their queues
    for reference in _holds.copy():
        hold = reference()
        if hold is None or hold.remaining() == 0:
            continue
        # Any thread may release a hold without an owner, so it is unused only if no other thread is left.
        is_orphaned = hold.thread is None and not hold.in_block and not others
        if hold.thread in main or is_orphaned:
            log.warning(
                "lock %r was never released; releasing it because the program is exiting. "
                "Call release() or use a `with` block",
                hold.key,
            )
            hold.abandon()


on_exit(_release_unused)
