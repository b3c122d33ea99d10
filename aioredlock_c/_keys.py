"""The names of keys and channels on the server. Every release that shares a server must derive the same names.

The engine derives the queue key and the waiter channel by itself (src/resp/format.c).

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
# The roles of a large semaphore's keys, for `board_role`, in the order of its scripts' KEYS.
BELL, LINE, WAITERS = "bell", "line", "waiters"
BOARD_ROLES = (BELL, "board", LINE, WAITERS)
# With `protect_locks`, each primary records in a term key since when it has been the primary. It gets no prefix.
TERM_KEY = b"arl-term:v2"
LEGACY_TERM_KEY = b"arl-term"  # of version 0.3, whose processes would overwrite any other format
TERM_KEY_PATTERN = "arl-term*"  # for an ACL
# For detecting shards; never written. The suffix spreads them over a proxy's hash ring, on which names that differ
# only in their last character may be neighbors.
SAMPLE_KEYS = tuple(f"arl-term:{number}:sample" for number in range(32))
RELAY_PROBE_KEY = b"redisson::arl-queue:0"  # never written

CHANNEL_PREFIX = "arl:"
CHANNEL_PATTERN = "arl:*"  # for an ACL, and for PUBSUB
OWNER_CHANNEL_PATTERN = "arl:??????:*"
SAMPLE_CHANNELS = tuple(f"arl:{number:x}" for number in range(64))  # no process subscribes to these
OFFER_PREFIX = "arl-offer:"  # before the recipient, in the offer of a permit and in an invitation to readers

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


def board_role(role: str, limit: int) -> str:
    """Return the role for `related_key` of one of BOARD_ROLES. Semaphores with different limits share no board."""
    return f"{role}-{limit}"


def board_key_beside(bell_key: str, role: str) -> str:
    """Return the key for another of BOARD_ROLES on the same board as a bell."""
    prefix, _, limit = bell_key.rpartition(BELL)
    return f"{prefix}{role}{limit}"


def check_prefix(name: str | None) -> str:
    """Return the prefix of the `check` command's temporary keys. `name` is its optional argument NAME."""
    return "arl-check:" if name is None else f"{name}:arl-check:"


def slot_probe_key(number: int) -> bytes:
    """Return an unused key, whose redirect tells the command line which node has its slot."""
    return b"arl:%d" % number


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


# ---- channels ----


def waiter_channel(number: int) -> str:
    """Return the channel on which a connection receives grants and offers."""
    return f"{CHANNEL_PREFIX}{number:016x}"


def owner_channel_prefix(tag: int) -> str:
    """Return the prefix of the channel that identifies the process whose tokens begin with these 24 bits."""
    return f"{CHANNEL_PREFIX}{tag:06x}:"


# ---- recognizing keys, for the command line ----

LOCK_NAME = re.compile(rf"\A{re.escape(REDISSON_PREFIX)}|{re.escape(PERMIT_INFIX)}[0-9]+\Z")
PERMIT_KEY = re.compile(rf"(?s)(?P<name>.+){re.escape(PERMIT_INFIX)}(?P<number>[0-9]{{1,30}})")
_RELATED = r"(?s)(?:(?P<name>.+):arl-|\{(?P<tag>[^}]+)\}:arl\.)"  # the inverse of `related_key`
READ_WRITE_KEY = re.compile(rf"{_RELATED}(?:{TURN}|{READERS}:(?P<reader>[0-9a-f]{{32}}))")
BELL_KEY = re.compile(rf"{_RELATED}{BELL}-[0-9]+")  # looks like a lock, but has no holder
