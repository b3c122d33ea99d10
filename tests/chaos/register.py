"""The fencing register: the shared resource that the locks protect, in its own process.

It issues an increasing fencing token, here called `number`, to each holder that enters, and refuses writes with an
older one. `Register` has the logic without any I/O. The rest of the file is its server and its client.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from chaos.clock import now

MAX_LINE_BYTES = 1 << 26  # the report of a whole run is a single line


@dataclass
class Entry:
    """The current or the most recent holder of a key."""

    number: int
    hold: str
    token: str
    ex: float
    until: float  # the end of the lease, as the holder has last reported it
    has_left: bool = False


@dataclass
class Register:
    """Flags holders of one key whose leases were valid at the same time.

    In all methods, `at` and `checked_at` are the times at which the worker checked its lease, `until` is the end of
    that lease, and `time` is when the request arrived.
    """

    entries: dict[str, Entry] = field(default_factory=dict)
    numbers: dict[tuple[str, str], int] = field(default_factory=dict)  # by key and lock token
    successors: dict[tuple[str, str], tuple[Entry, float]] = field(default_factory=dict)  # by key and hold
    counts: Counter[str] = field(default_factory=Counter)
    flags: list[dict[str, Any]] = field(default_factory=list)
    journal: list[tuple[str, str, int, float]] = field(default_factory=list)  # accepted writes

    def enter(self, key: str, hold: str, token: str, ex: float, at: float, until: float, time: float) -> int:
        """Admit a holder and return its number, or return 0 to refuse it.

        Holds that share a lock token after a local hand-off also share its number. A holder is refused if a higher
        number has been issued meanwhile, or if its lease expired before the request arrived.
        """
        if until <= time:
            self.counts["late"] += 1
            return 0
        before = self.entries.get(key)
        highest = before.number if before is not None else 0
        entry = Entry(self.numbers.setdefault((key, token), highest + 1), hold, token, ex, until)
        if before is not None:
            if entry.number < highest:
                self.counts["refused"] += 1
                self._flag("entry refused under a valid lease", key, entry, before, at)
                return 0
            self.successors[key, before.hold] = (entry, at)
            if not before.has_left and before.until > at:
                self._flag("entered while occupied", key, before, entry, at)
        self.entries[key] = entry
        self.counts["entered"] += 1
        return entry.number

    def write(
        self, key: str, hold: str, token: str, number: int, checked_at: float, until: float, time: float
    ) -> bool:
        """Return whether a write is accepted."""
        entry = self.entries[key]
        if number < entry.number or hold != entry.hold:
            self.counts["refused"] += 1
            successor, entered = self.successors[key, hold]
            # A write that was delayed beyond the end of its lease is refused too, but is not a violation.
            if entered < max(checked_at, until):
                writer = Entry(number, hold, token, 0.0, until)
                self._flag("write refused under a valid lease", key, writer, successor, entered)
            return False
        if entry.has_left or until <= time:
            self.counts["late"] += 1
            return False
        entry.until = max(entry.until, until)
        self.counts["accepted"] += 1
        self.journal.append((key, hold, number, time))
        return True

    def leave(self, key: str, hold: str) -> None:
        """Record that the holder is about to release the lock."""
        entry = self.entries.get(key)  # None if the first holder of the key was refused
        if entry is not None and entry.hold == hold:
            entry.has_left = True

    def inside(self, time: float) -> list[dict[str, Any]]:
        """Return the current holders."""
        return [
            {"key": key, "hold": entry.hold, "token": entry.token, "ex": entry.ex, "until": entry.until}
            for key, entry in self.entries.items()
            if not entry.has_left and entry.until > time
        ]

    def report(self) -> dict[str, Any]:
        """Return the counters, the flagged conflicts, and the key, hold, number and time of each accepted write."""
        return {"counts": dict(self.counts), "flags": self.flags, "journal": self.journal}

    def _flag(self, what: str, key: str, one: Entry, other: Entry, at: float) -> None:
        """Record that `other` held the key at time `at`, while the lease of `one` was still valid."""
        holds, tokens = (one.hold, other.hold), (one.token, other.token)
        self.flags.append({"what": what, "key": key, "holds": holds, "tokens": tokens, "at": at})


def answer(register: Register, request: list[Any], time: float) -> object:
    """Execute one request of a worker or of the controller, and return the reply."""
    verbs: dict[str, Callable[..., object]] = {
        "enter": partial(register.enter, time=time),
        "write": partial(register.write, time=time),
        "leave": register.leave,
        "inside": partial(register.inside, time=time),
        "report": register.report,
    }
    return verbs[request[0]](*request[1:])


async def serve(path: str) -> None:
    """Serve on this Unix socket until stdin is closed."""
    register = Register()

    async def serve_client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while line := await reader.readline():
                writer.write(json.dumps(answer(register, json.loads(line), now())).encode() + b"\n")
                await writer.drain()
        except (OSError, asyncio.CancelledError):
            pass  # a worker was killed, or the run is over
        finally:
            writer.close()

    async with await asyncio.start_unix_server(serve_client, path):
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.read)


class RegisterClient:
    """A connection to the register. It supports only one request at a time, so each task has its own."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    async def connect(cls, path: str) -> RegisterClient:
        return cls(*await asyncio.open_unix_connection(path, limit=MAX_LINE_BYTES))

    async def ask(self, verb: str, *arguments: object) -> Any:
        """Call a method of the `Register`, and return its result."""
        self._writer.write(json.dumps([verb, *arguments]).encode() + b"\n")
        line = await self._reader.readline()
        if not line:
            raise ConnectionError("the register is gone")
        return json.loads(line)

    def close(self) -> None:
        self._writer.close()


if __name__ == "__main__":
    asyncio.run(serve(sys.argv[1]))
