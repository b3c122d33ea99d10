"""Containers for state per connection pool and per event loop. The package must not store it on those objects.

Neither container takes a mutex, so finalizers may use them.
"""

from __future__ import annotations

import asyncio
import functools
import weakref
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

from ._compat.weak import WeakValues
from ._core import _fork_generation

T = TypeVar("T")


class PerPool(Generic[T]):
    """A value for each connection pool or cluster client, until that is collected. A forked child inherits them.

    Pools are compared by identity, because the nodes of a cluster client can be equal. A value must not refer to its
    pool, which would then never be collected.
    """

    def __init__(self) -> None:
        self._entries: dict[int, tuple[weakref.ref[object], T]] = {}

    def get(self, pool: object) -> T | None:
        entry = self._entries.get(id(pool))
        return entry[1] if entry is not None and entry[0]() is pool else None

    def set(self, pool: object, value: T) -> None:
        self._entries[id(pool)] = self._new_entry(pool, value)

    def setdefault(self, pool: object, value: T) -> T:
        """Return the pool's value, which becomes `value` if it has none. Concurrent callers get the same object."""
        reference, found = self._entries.setdefault(id(pool), self._new_entry(pool, value))
        if reference() is pool:
            return found
        # The entry is that of a collected pool with the same id(). The collector does not always call the callback.
        self.set(pool, value)
        return value

    def _new_entry(self, pool: object, value: T) -> tuple[weakref.ref[object], T]:
        return weakref.ref(pool, functools.partial(self._entries.pop, id(pool))), value


class PerLoop(Generic[T]):
    """The objects that an event loop's callers share for a pool, for as long as anything refers to them.

    A forked child gets new ones. The loop and the pool are identified by id(), so an object or its users must keep
    both alive.
    """

    def __init__(self) -> None:
        self._objects: WeakValues[Hashable, T] = WeakValues()

    def get(self, pool: object, key: Hashable, create: Callable[[], T]) -> T:
        """Return the running loop's object for a pool and a key, and call `create` if there is none."""
        identity = _fork_generation(), id(asyncio.get_running_loop()), id(pool), key
        found = self._objects.get(identity)
        return self._objects.set(identity, create()) if found is None else found
