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
# Of `protect_locks`, one for each primary. They never get a client's prefix.
TERM_KEY = b"arl-term:v2"
LEGACY_TERM_KEY = b"arl-term"  # of version 0.3, whose processes would overwrite any other format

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


def scratch_key(name: str, number: int, cluster: bool) -> str:
    """Return a key for the checks of a new connection, which the lock's ACL pattern covers. `number` is random."""
    return f"{queue_key(name, cluster)}:{number:016x}"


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


def cluster_term_key(number: int) -> bytes:
    """Return a candidate for the term key of a cluster node. Each node uses the first one that it serves."""
    return b"%s:{%d}" % (TERM_KEY, number)


def legacy_cluster_term_key(number: int) -> bytes:
    """Like `cluster_term_key`, for version 0.3."""
    return b"%s:%d" % (LEGACY_TERM_KEY, number)


def tagged_term_key(name: str) -> bytes:
    """Return a term key in a lock's slot, for a node that serves none of the candidates."""
    tagged = queue_key(name, cluster=True).removesuffix(":arl-queue")
    return b"%s:%s" % (TERM_KEY, tagged.encode("utf-8", "surrogateescape"))


def settings_key(term_key: bytes) -> bytes:
    """Return the key with the latest arguments of `protect_locks`. It is in the term key's slot."""
    return term_key + b":settings"
