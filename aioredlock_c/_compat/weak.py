"""Weak mappings that run no Python code when an object is collected.

Those of `weakref` remove their entries in a Python callback. If a signal handler raises there, CPython discards the
exception.
"""

from __future__ import annotations

import weakref
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")

MIN_PRUNE_SIZE = 8  # entries


class WeakKeys(Generic[K, V]):
    """A mapping whose entries disappear when their key is collected. Any thread may use it."""

    def __init__(self) -> None:
        self._entries: dict[weakref.ref[K], V] = {}

    def get(self, key: K) -> V | None:
        return self._entries.get(weakref.ref(key))

    def set(self, key: K, value: V) -> None:
        self._entries[weakref.ref(key, self._entries.pop)] = value

    def setdefault(self, key: K, value: V) -> V:
        """Return the key's value, which becomes `value` if it has none."""
        return self._entries.setdefault(weakref.ref(key, self._entries.pop), value)


class WeakValues(Generic[K, V]):
    """A mapping that refers to its values weakly. Dead entries are removed whenever the size has doubled."""

    def __init__(self) -> None:
        self._entries: dict[K, weakref.ref[V]] = {}
        self._prune_size = MIN_PRUNE_SIZE

    def get(self, key: K) -> V | None:
        reference = self._entries.get(key)
        return None if reference is None else reference()

    def set(self, key: K, value: V) -> V:
        """Replace the key's value, and return the new one."""
        if len(self._entries) >= self._prune_size:
            self._prune()
        self._entries[key] = weakref.ref(value)
        return value

    def _prune(self) -> None:
        for key, reference in self._entries.copy().items():
            if reference() is None and self._entries.get(key) is reference:
                self._entries.pop(key, None)
        self._prune_size = max(2 * len(self._entries), MIN_PRUNE_SIZE)
