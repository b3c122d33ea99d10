"""Counters: those of a session, and those of its predecessors, added up."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
import warnings
import weakref
from collections import Counter
from typing import Any

from .._core import Session, _sessions
from .._transport.detect import is_blocking, pools_of

_NOW = ("waiting_now", "queued_now", "held_now")  # how things are, as opposed to how often they happened
_NAMES = (
    *("acquired", "handed_off", "granted", "released", "given_up", *_NOW, "tries", "polled", "renewals"),
    *("standby_renewals", "lost", "reconnects", "bytes_in", "bytes_out"),
)

# What the sessions counted that have ended: pool -> loop -> counts. All loops of a pool together are under the pool.
_past: weakref.WeakKeyDictionary[Any, Any] = weakref.WeakKeyDictionary()
_remembered: weakref.WeakSet[Session] = weakref.WeakSet()
_lock = threading.RLock()  # of these two; a finalizer may need it within `stats`
if sys.platform != "win32":
    os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release)


class _Stats(dict[str, int]):
    """What `stats` returns: a counter's former name is there too."""

    def __getitem__(self, name: str) -> int:
        if name == "renewed_elsewhere":
            warnings.warn(
                "stats()['renewed_elsewhere'] is called 'standby_renewals' now", DeprecationWarning, 2
            )
        return super().__getitem__(name)


def _past_of(pool: object, owner: object) -> Counter[str]:
    counts: Counter[str] = _past.setdefault(pool, weakref.WeakKeyDictionary()).setdefault(owner, Counter())
    return counts


def stats(redis: object) -> dict[str, int]:
    """What the locks of the running loop have done through a client's connection pool.

    Where no loop runs, as in another thread, and for synchronous clients: what those of all loops have done together.

    redis: the client that was given to the lock.

    Returns numbers that only rise, from the first use of that pool on, over reconnects:

    acquired: holds that began.
    handed_off: leases passed from task to task within the process, without a round trip.
    granted: leases that the queue on the server passed to this process.
    released: holds that were released while their lease was certain.
    given_up: acquires that ended because somebody else held the lock; neither cancelled ones nor errors count.
    tries: commands sent to take a key.
    polled: those of them that followed a pause.
    renewals: renewals by the event loop.
    standby_renewals: renewals by the standby thread, for a loop that was blocked.
    lost: leases lost, one for each hold.
    reconnects: connections made in the place of one that broke.
    bytes_in, bytes_out: bytes of replies and commands, without what opening a connection takes.

    and three that say how it is now: waiting_now, acquires that wait; queued_now, keys for which this process is in the
    queue on the server; held_now, leases held. All are zero before the first use. There is no I/O.

    Raises TypeError for a client that is not supported.
    """
    loop = None if is_blocking(redis) else asyncio._get_running_loop()
    total = Counter(dict.fromkeys(_NAMES, 0))
    for pool in pools_of(redis, is_blocking(redis)):
        with _lock:
            total.update(_past_of(pool, loop or pool))
            for session in _sessions():
                if session.pool() is pool and loop in (None, session.loop) and session not in _remembered:
                    total.update(session._counts())
    return _Stats(total, renewed_elsewhere=total["standby_renewals"])


def remember(session: Session) -> None:
    """Takes over the counters of a session that ends."""
    pool = session.pool()
    if pool is not None:
        counts = {name: count for name, count in session._counts().items() if name not in _NOW}
        with _lock:
            _remembered.add(session)
            for owner in (session.loop, pool):
                _past_of(pool, owner).update(counts)
