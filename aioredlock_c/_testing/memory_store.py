"""The data of `testing.server()`, and Python versions of the commands and scripts that locks send."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from typing import NamedTuple, TypeAlias

from redis.exceptions import ResponseError

from .. import _core
from .._compat.clock import lease_time
from .._keys import PERMIT_INFIX, READERS, REDISSON_PREFIX, related_key
from .._primitives.read_write.scripts import DRAIN_READERS, LIST_READERS, UPDATE_READERS
from .._queries.queries import FENCE_SCRIPT, KEY_TTL
from .._transport.renewability import CAN_RENEW

TAKEN = "somebody else"  # the value of keys that the test has taken, and the ID of the test's reader
UUID_LENGTH = 36

Reply: TypeAlias = bytes | int | list[str] | None


class _Record(NamedTuple):
    value: str
    expires_at: float = math.inf


def as_text(word: str | bytes | int) -> str:
    """Return a command's argument as text; undecodable bytes become surrogates, as in lock names."""
    return word.decode(errors="surrogateescape") if isinstance(word, bytes) else str(word)


def _readers_key(name: str) -> str:
    return str(related_key(name, READERS, cluster=False))


class MemoryStore:
    """Keys in memory. Each public method is atomic."""

    def __init__(self) -> None:
        self.is_down = False  # whether the test simulates an outage
        # The values of the leases that the test has ended, until their holders find out.
        self.revoked: set[str] = set()
        self._mutex = threading.RLock()
        self._strings: dict[str, _Record] = {}
        self._sets: dict[str, set[str]] = {}
        self._fencing_token = 0
        engine = {name: text for name, (text, _) in _core._scripts().items()}
        self._scripts: dict[str, Callable[..., Reply]] = {  # each takes KEYS and then ARGV
            CAN_RENEW: lambda *unused: None,
            engine["RELEASE"]: self._release,
            engine["RENEW"]: self._renew,
            engine["CHECK"]: self._check,
            FENCE_SCRIPT: self._fence,
            UPDATE_READERS.text: self._update_readers,
            DRAIN_READERS.text: self._drain_readers,
            LIST_READERS.text: lambda writer_key, readers_key: list(self._sets.get(readers_key, ())),
            KEY_TTL.text: lambda key: ["-2" if self._get(key) is None else "0"],  # no warning about take()
        }

    # ---- for the test ----

    def take(self, name: str) -> None:
        """Replace every holder of a lock with the test."""
        with self._mutex:
            keys = self._exclusive_keys(name)
            self.free(name)
            self._strings.update(dict.fromkeys(keys, _Record(TAKEN)))

    def take_read(self, name: str) -> None:
        """Add the test to the readers of a lock, and remove its writer."""
        with self._mutex:
            self._revoke(name)
            self._sets.setdefault(_readers_key(name), set()).add(TAKEN)
            self._strings[f"{_readers_key(name)}:{TAKEN}"] = _Record(TAKEN)

    def free(self, name: str) -> None:
        """Remove every holder of a lock. A writer that waited for readers starts again."""
        with self._mutex:
            for key in self._exclusive_keys(name) + self._reader_keys(name):
                self._revoke(key)
            self._sets.pop(_readers_key(name), None)

    def is_held(self, name: str) -> bool:
        """Return whether the code under test holds a lock. A writer that waits for readers does not."""
        with self._mutex:
            readers = set(map(self._get, self._reader_keys(name))) - {None}
            holders = readers or set(map(self._get, self._exclusive_keys(name)))
            return bool(holders - {None, TAKEN})

    def is_taken(self, key: str) -> bool:
        """Return whether the test holds a key."""
        with self._mutex:
            return self._get(key) == TAKEN

    def taken_keys(self) -> list[str]:
        """Return the keys that the test holds."""
        with self._mutex:
            return [key for key, record in self._strings.items() if record.value == TAKEN]

    def _exclusive_keys(self, name: str) -> list[str]:
        permits = (key for key in self._strings if key.startswith(name + PERMIT_INFIX))
        return [name, REDISSON_PREFIX + name, *permits]

    def _reader_keys(self, name: str) -> list[str]:
        return [f"{_readers_key(name)}:{reader}" for reader in self._sets.get(_readers_key(name), ())]

    def _revoke(self, key: str) -> None:
        """Delete a key, and record its holder in `revoked` if that is the code under test."""
        value = self._get(key)
        self._strings.pop(key, None)
        if value is not None and value != TAKEN:
            self.revoked.add(value)

    # ---- commands ----

    def execute(self, command: str, arguments: list[str]) -> Reply:
        """Run a command. Raises ResponseError for a command or a script that locks do not send."""
        with self._mutex:
            match command, arguments:
                case "EVAL", [script, _, *rest]:
                    if script not in self._scripts:
                        raise ResponseError(
                            "unknown script: testing.server() runs only the scripts of aioredlock_c"
                        )
                    return self._scripts[script](*rest)
                case "SET", [key, value, "NX", "PX", ttl_ms]:
                    if self._get(key) is not None:
                        return None
                    self._strings[key] = _Record(value, lease_time() + int(ttl_ms) / 1000)
                    return True
                case "GET", [key]:
                    found = self._get(key)
                    return None if found is None else found.encode(errors="surrogateescape")
                case "PTTL", [key]:
                    return -2 if self._get(key) is None else -1
        raise ResponseError(f"unknown command '{command}'")

    def _get(self, key: str) -> str | None:
        """Return a key's value, or None if it is missing or has expired."""
        # `take` does not know a semaphore's limit, so each of its permits is marked as taken when it is first read.
        semaphore, is_permit, _ = key.rpartition(PERMIT_INFIX)
        if is_permit and self._strings.get(semaphore) == _Record(TAKEN):
            self._strings.setdefault(key, _Record(TAKEN))
        record = self._strings.get(key)
        return record.value if record and lease_time() < record.expires_at else None

    def _has_uuid(self, key: str, uuid: str) -> bool:
        return (self._get(key) or "")[:UUID_LENGTH] == uuid

    # ---- scripts ----

    def _report_loss(self, key: str, value: str) -> int:
        """Return a script's reply to a holder that has lost its key: -1 if it is missing, 0 if it is taken."""
        self.revoked.discard(value)
        return -1 if self._get(key) is None else 0

    def _release(self, key: str, value: str) -> int:
        if self._get(key) != value:
            return self._report_loss(key, value)
        del self._strings[key]
        return 1

    def _check(self, key: str, value: str, min_ttl_ms: str) -> int:
        if self._get(key) != value:
            return self._report_loss(key, value)
        now = lease_time()
        ttl = max(self._strings[key].expires_at - now, int(min_ttl_ms) / 1000)
        self._strings[key] = _Record(value, now + ttl)
        return round(ttl * 1000)

    def _renew(self, key: str, value: str, ttl_ms: str) -> int:
        return min(self._check(key, value, ttl_ms), 1)

    def _fence(self, key: str, fence_key: str, uuid: str) -> int:
        self._fencing_token = max(self._fencing_token + 1, time.time_ns() // 1000)
        return self._fencing_token if self._has_uuid(key, uuid) else 0

    def _update_readers(self, writer_key: str, readers_key: str, *requests: str) -> list[str]:
        readers, results = self._sets.setdefault(readers_key, set()), []
        for verb, reader, uuid in zip(requests[::3], requests[1::3], requests[2::3], strict=True):
            if verb == "ENTER" and (self._get(writer_key) is None or self._has_uuid(writer_key, uuid)):
                readers.add(reader)
            elif verb == "LEAVE":
                readers.discard(reader)
            results.append("1" if reader in readers else "0")
        return results

    def _drain_readers(self, writer_key: str, readers_key: str, uuid: str, *ended: str) -> list[str]:
        if not self._has_uuid(writer_key, uuid):
            return ["0"]
        readers = self._sets.get(readers_key, set())
        readers.difference_update(ended)
        # The writer waits for the first reader. List the test's first, because only that wait advances the clock.
        return ["1", *sorted(readers, key=lambda reader: reader != TAKEN)]
