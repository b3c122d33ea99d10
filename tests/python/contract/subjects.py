"""Every primitive in every form, behind one interface. Child processes and `make chaos` import this too."""

import os
from dataclasses import dataclass, replace

import aioredlock_c
import aioredlock_c.sync

LONG_LEASE = 120  # seconds; longer than any test, so that expiry cannot hide a leaked key


@dataclass(frozen=True)
class Subject:
    """A primitive in one form.

    Attributes:
        export: Its name in the package.
        limit: The permits of a semaphore.
        side: The attribute of a ReadWriteLock.
        suffixes: What each of its names adds to the name that a test gives.
    """

    kind: str
    export: str
    limit: int = 1
    side: str = ""
    suffixes: tuple[str, ...] = ("",)
    threaded: bool = False

    def __str__(self):
        limit = "" if self.limit == KINDS[self.kind].limit else f"_of_{self.limit}"
        return f"{self.kind}{limit}-{'threads' if self.threaded else 'tasks'}"

    @property
    def factory(self):
        return getattr(aioredlock_c.sync if self.threaded else aioredlock_c, self.export)

    @property
    def is_decorator(self):
        return self.export == "locked"

    @property
    def rivals(self):
        """The asyncio primitives that this subject excludes. Waiting for the first takes the most steps."""
        if self.export == "MultiLock":
            first, *others = self.suffixes
            return [replace(KINDS["lock"], suffixes=(suffix,)) for suffix in (*others, first)]
        if self.export == "Semaphore":
            return [replace(self, threaded=False)]
        kinds = {"read": ["write"], "write": ["read", "write"], "rlock": ["lock"], "decorator": ["lock"]}
        return [KINDS[kind] for kind in kinds.get(self.kind, [self.kind])]

    def names(self, name):
        return [name + suffix if isinstance(name, str) else name for suffix in self.suffixes]

    def create(self, client, name, lease=LONG_LEASE, **options):
        """Return a lock for `call` or `acall`. By default it waits without limit."""
        names = self.names(name)
        if self.export == "Redisson":
            return self.factory(client, *names, ex=lease, retry_count=None, required=True, **options)
        arguments = {"MultiLock": [names], "Semaphore": [name, self.limit]}.get(self.export, names)
        lock = self.factory(client, *arguments, lease=lease, **options)
        if self.is_decorator:
            return lock(_call_body if self.threaded else _await_body)
        return getattr(lock, self.side) if self.side else lock

    def call(self, lock, body):
        """Return `body(handle)`, called under the lock. A decorated function has no handle and gets None."""
        if self.is_decorator:
            return lock(body)
        with lock as handle:
            return body(handle)

    async def acall(self, lock, body):
        """The asyncio form of `call`."""
        if self.is_decorator:
            return await lock(body)
        async with lock as handle:
            return await body(handle)


def _call_body(body):
    return body(None)


async def _await_body(body):
    return await body(None)


KINDS = {
    subject.kind: subject
    for subject in (
        Subject("lock", "Lock"),
        Subject("redisson", "Redisson"),
        Subject("small_semaphore", "Semaphore", limit=2),
        Subject("large_semaphore", "Semaphore", limit=12),
        Subject("rlock", "RLock"),
        Subject("multi", "MultiLock", suffixes=(":a", ":b", ":c")),
        Subject("read", "ReadWriteLock", side="read"),
        Subject("write", "ReadWriteLock", side="write"),
        Subject("decorator", "locked"),
    )
}
ALL = [*KINDS.values(), *(replace(each, threaded=True) for each in KINDS.values() if each.kind != "redisson")]
BY_ID = {str(subject): subject for subject in ALL}

_wanted = os.environ.get("AIOREDLOCK_TEST_PRIMITIVES")
SELECTED = [BY_ID[each] for each in _wanted.split(",")] if _wanted else ALL
TASKS = [subject for subject in SELECTED if not subject.threaded]
THREADS = [subject for subject in SELECTED if subject.threaded]
CLASSES = [subject for subject in SELECTED if not subject.is_decorator]
WITH_HANDLES = [subject for subject in CLASSES if subject.export not in ("Lock", "Redisson")]
REENTRANT = [subject for subject in WITH_HANDLES if subject.export != "Semaphore"]
NOT_SEMAPHORES = [subject for subject in CLASSES if subject.export != "Semaphore"]

# For the tests of faults and of cost, where a semaphore's behaviour depends on its limit.
_LIMITS = {"small_semaphore": (3,), "large_semaphore": (16, 50)}
AT_EACH_LIMIT = [replace(each, limit=limit) for each in SELECTED for limit in _LIMITS.get(each.kind, (1,))]
