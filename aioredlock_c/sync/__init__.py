"""Locks for threads, with the interface of redis-py's synchronous Lock::

    from aioredlock_c.sync import Lock    # instead of: from redis.lock import Lock

    with Lock(redis.Redis(), "nightly"):
        ...

One daemon thread per process acquires, renews and releases the locks of all threads.
"""

from .._session.protection import protect_locks
from ..exceptions import LockError, LockLostError, LockNotAcquiredError, LockNotOwnedError
from .lock import Lock
from .semaphore import Semaphore

__all__ = [
    "Lock",
    "LockError",
    "LockLostError",
    "LockNotAcquiredError",
    "LockNotOwnedError",
    "Semaphore",
    "protect_locks",
]
