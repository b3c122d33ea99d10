"""Locks for threads, with the interface of redis-py's synchronous Lock::

    from aioredlock_c.sync import Lock    # instead of: from redis.lock import Lock

    with Lock(redis.Redis(), "nightly"):
        ...

One daemon thread per process acquires, renews and releases the locks of all threads.
"""

from .._session.protection import protect_locks
from ..exceptions import LockError, LockLostError, LockNotAcquiredError, LockNotOwnedError
from .decorator import locked
from .hold import Hold
from .lock import Lock
from .reentrant import MultiLock, ReadWriteLock, RLock
from .semaphore import Semaphore

__all__ = [
    "Hold",
    "Lock",
    "LockError",
    "LockLostError",
    "LockNotAcquiredError",
    "LockNotOwnedError",
    "MultiLock",
    "RLock",
    "ReadWriteLock",
    "Semaphore",
    "locked",
    "protect_locks",
]
