"""The names of keys on the server. Every release that shares a server must derive the same names.

A name is a `str`. A binary name is decoded with the client's encoding and "surrogateescape".
"""

from __future__ import annotations

import re

PERMIT_INFIX = ":permit-"  # between a semaphore's name and the number of a permit
AT_LEAST_SUFFIX = ":arl-at-least"  # after the name of a lock; the timed lock behind locked(at_least=...)
REDISSON_PREFIX = "redisson:"  # as in aioredlock-py
# The roles of a ReadWriteLock's keys, for `related_key`.
TURN = "turn"  # the lock that orders its waiters
READERS = "readers"  # the set of reader IDs; the lock of one reader is "<that key>:<ID>"
# The roles of a large semaphore's keys, in the order of its scripts' KEYS. "-<limit>" follows each.
BOARD_ROLES = ("bell", "board", "line", "waiters")

_HASH_TAG = re.compile(r"[^{]*\{[^}]+\}")


def permit_key(name: str, number: int) -> str:
    """Return the key of a semaphore's permit. Permits are numbered from 1."""
    return f"{name}{PERMIT_INFIX}{number}"


def queue_key(name: str, cluster: bool) -> str:
    """Return the key of a lock's queue, as src/resp/format.c derives it.

    On a cluster, no derived key shares the slot of a name that has a "}" but no hash tag. Such a lock has no queue,
    and the result is the name itself.
    """
    if not cluster or _HASH_TAG.match(name):
        return f"{name}:arl-queue"
    return name if "}" in name else f"{{{name}}}:arl-queue"


def fence_key(name: str, cluster: bool) -> str:
    """Return the key that stores a lock's latest fencing token."""
    return queue_key(name, cluster).removesuffix("queue") + "fence"


def related_key(name: str, role: str, cluster: bool) -> str | None:
    """Return a key for other data of a lock, or None if no such key can be in the name's cluster slot.

    The dot keeps the keys of "job" and "{job}" apart.
    """
    if not cluster or _HASH_TAG.match(name):
        return f"{name}:arl-{role}"
    return None if "}" in name else f"{{{name}}}:arl.{role}"
