"""Try the commands and keys of each kind of lock on one primary. `locking` must pass before the others run.

Commands are tried on scratch keys. An ACL pattern can match those but not the keys of the application's lock, so
access to these is checked too.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from redis.exceptions import InvalidResponse, RedisError

from ... import _core
from ..._admin.node import Reply, expect
from ..._keys import (
    BOARD_ROLES,
    CHANNEL_PATTERN,
    CHANNEL_PREFIX,
    READERS,
    TURN,
    board_role,
    fence_key,
    permit_key,
    queue_key,
    related_key,
)
from ..._primitives.read_write import scripts as reader_scripts
from ..._primitives.semaphore import scripts as board_scripts
from ..._primitives.semaphore.permits import MAX_WITHOUT_BOARD
from ..._session.probe import CAN_QUEUE, QUEUE_LIST_COMMANDS, pubsub_commands
from ..._session.receipts import SAMPLE_RECEIPT, ReceiptTrial
from ..._session.shards import has_unreachable_channels
from ..._transport.renewability import CAN_RENEW
from ..._transport.resp import Link, strings_in
from .findings import Finding, Status
from .scratch import DECLARE, Scratch, denies_key

_SAMPLE_ID = "0" * 32  # in the place of a reader's ID or a waiter's token
_USE_A_HASH_TAG = "use a name with a hash tag, or without '}'"


def _allow(verbs: Sequence[str]) -> str:
    return " ".join(["allow", *(f"+{verb.lower()}" for verb in verbs)])


def _key_patterns(scratch: Scratch) -> str:
    return "~NAME* ~{NAME*" if scratch.database.is_cluster else "~NAME*"


def _has_no_related_keys(scratch: Scratch) -> bool:
    """Return whether no other key can be in the name's cluster slot, because it has a "}" but no hash tag."""
    return related_key(scratch.name, READERS, scratch.database.is_cluster) is None


def _related_keys(scratch: Scratch, name: str, roles: Sequence[str]) -> list[str]:
    return [key for role in roles if (key := related_key(name, role, scratch.database.is_cluster))]


async def _script_problem(
    scratch: Scratch,
    check: str,
    effect: str,
    *,
    keys: Sequence[str],
    commands: Sequence[Sequence[str]],
    real_keys: Sequence[str],
) -> Finding | None:
    """Try a feature's commands on the scratch `keys`, and the access to its `real_keys`. Return None if all work."""
    errors = await scratch.errors_in_script(keys, commands)
    denial = await scratch.access_error(*real_keys)
    if (error := denial or next(iter(errors.values()), None)) is None:
        return None
    remedy = _allow(list(errors))
    if any(map(denies_key, (denial, *errors.values()))):
        remedy += f" {_key_patterns(scratch)}"
    return scratch.problem(check, Status.WARNING, effect, error, remedy)


async def locking(scratch: Scratch) -> Finding:
    """Try the commands that acquire, renew and release a lock."""
    key, (release, digest) = scratch.key, _core._scripts()["RELEASE"]
    errors = await scratch.errors_of(
        [
            ("SET", key, "x", "XX", "PX", 1),  # refused whenever NX would be, but creates nothing
            ("GET", key),
            ("DEL", key),
            ("PEXPIRE", key, 1),
            ("PTTL", key),
        ]
    )
    if errors:  # the real scripts would fail on the same commands, so try only whether EVAL is allowed
        errors |= await scratch.errors_of([("EVAL", DECLARE, 1, key)])
    else:
        errors = await scratch.errors_of([("EVAL", CAN_RENEW, 1, key), ("EVAL", release, 1, key, "x")])
    reply = await scratch.node.attempt("EVALSHA", digest, 1, key, "x")
    if isinstance(reply, RedisError) and (not errors or "evalsha" in str(reply).lower()):
        errors["EVALSHA"] = reply
    if not errors and (error := await scratch.access_error(scratch.sample_name)):
        errors["EVAL"] = error
    if not errors:
        expect(reply, int)
        return Finding("permissions", Status.OK, "locks can be acquired, renewed and released")

    if refused := {verb: error for verb, error in errors.items() if not denies_key(error)}:
        effect = f"locks do not work: the server refuses {', '.join(refused)}"
        remedy = f"{_allow(list(refused))}, without renaming"
        return scratch.problem("permissions", Status.FAIL, effect, next(iter(refused.values())), remedy)
    if scratch.lock_name is not None:
        message = "this user may not access all keys that start with NAME"
        return Finding("permissions", Status.FAIL, message, "allow ~NAME*")
    message = "this user may access only some keys"
    return Finding("permissions", Status.UNKNOWN, message, "pass the key of one of your locks: check NAME")


async def queue(scratch: Scratch) -> Finding:
    """Try the commands of the server-side queue."""
    node, is_cluster = scratch.node, scratch.database.is_cluster
    effect = "waiters poll, and are not served in order"
    if _has_no_related_keys(scratch):
        return Finding("queue", Status.WARNING, effect, _USE_A_HASH_TAG)
    numsub, publish, subscribe = map(str.lower, pubsub_commands(is_cluster))
    channel, key = scratch.random_name(CHANNEL_PREFIX), scratch.database.queue_key(scratch.name)
    if is_cluster and await has_unreachable_channels(node.attempt, key, scratch.serves):
        message = f"{effect} (scripts behind this address cannot notify all waiters)"
        remedy = "if order matters, connect to a cluster's nodes directly"
        return Finding("queue", Status.WARNING, message, remedy)
    real_key = queue_key(scratch.sample_name, is_cluster)
    key_replies: list[Reply] = [
        await scratch.access_error(real_key, f"{real_key}:{_SAMPLE_ID}"),
        await node.attempt("EVAL", CAN_QUEUE, 1, key, channel, numsub, publish),
    ]
    replies = [*key_replies, await node.attempt(subscribe, channel)]
    await node.close()  # both a subscription and HELLO 3 make the connection unusable
    with suppress(InvalidResponse):  # the reply is in RESP3, which only hiredis would parse here
        replies.append(await node.attempt("HELLO", 3))
    await node.close()
    for reply in reversed(replies):  # the error of a plain command is clearer than that of a script
        if isinstance(reply, RedisError):
            verbs = ["hello", subscribe, "ping", publish, f"pubsub|{numsub}", *QUEUE_LIST_COMMANDS]
            remedy = f"{_allow(verbs)} &{CHANNEL_PATTERN}"
            if is_cluster:
                remedy += " ~{NAME*, on Redis 7 or later"
            elif any(map(denies_key, key_replies)):
                remedy += " ~NAME*"
            return scratch.problem("queue", Status.WARNING, effect, reply, remedy)
    return Finding("queue", Status.OK, "waiters queue on the server")


async def receipts(scratch: Scratch, link: Link | None, seconds: float) -> Finding | None:
    """Ask for a receipt on a new lock connection, as its probe does. Return None if that works.

    Args:
        link: None if the URL's client cannot connect, as behind twemproxy. PING is then tried alone.
        seconds: The time limit for each reply.
    """
    node, is_cluster = scratch.node, scratch.database.is_cluster
    key, (*_, subscribe) = scratch.database.queue_key(scratch.name), pubsub_commands(is_cluster)
    if is_cluster and await has_unreachable_channels(node.attempt, key, scratch.serves):
        is_echoed = False  # the probe ends before its PING
    elif link is None:
        is_echoed = strings_in([await node.attempt("PING", SAMPLE_RECEIPT)]) == [SAMPLE_RECEIPT]
    else:
        trial = ReceiptTrial()
        await trial.send(link, [("HELLO", 3), (subscribe, scratch.random_name(CHANNEL_PREFIX))], seconds)
        is_echoed = trial.has_passed
    if is_echoed:
        return None
    message = "receipts are off, so a reply that answers the wrong command is not detected"
    remedy = "allow +ping, and do not rename PING or HELLO; if this is a proxy, connect to the server itself"
    return Finding("receipts", Status.WARNING, message, remedy)


async def fencing(scratch: Scratch) -> Finding:
    """Try what `fence()` needs in addition to a lock."""
    effect, is_cluster = "fence() does not work", scratch.database.is_cluster
    if _has_no_related_keys(scratch):
        return Finding("fencing", Status.WARNING, effect, _USE_A_HASH_TAG)
    problem = await _script_problem(
        scratch,
        "fencing",
        effect,
        keys=[scratch.name, fence_key(scratch.name, is_cluster)],
        commands=[("TIME",)],
        real_keys=[fence_key(scratch.sample_name, is_cluster)],
    )
    return problem or Finding("fencing", Status.OK, "fence() works")


async def read_write(scratch: Scratch) -> Finding:
    """Try what a ReadWriteLock needs in addition to a lock."""
    effect = "ReadWriteLock does not work"
    if _has_no_related_keys(scratch):
        return Finding("read-write", Status.WARNING, effect, _USE_A_HASH_TAG)
    (readers,) = _related_keys(scratch, scratch.name, [READERS])
    problem = await _script_problem(
        scratch,
        "read-write",
        effect,
        keys=[scratch.name, readers],
        commands=reader_scripts.sample_commands(readers),
        real_keys=_related_keys(scratch, scratch.sample_name, [TURN, READERS, f"{READERS}:{_SAMPLE_ID}"]),
    )
    message = "ReadWriteLock works, on a client without protect_locks()"
    return problem or Finding("read-write", Status.OK, message)


async def semaphore(scratch: Scratch) -> Finding:
    """Try what a large Semaphore needs in addition to a lock.

    Pub/sub is left to `queue`, because the board notifies only those waiters that use the queue.
    """
    if error := await scratch.access_error(permit_key(scratch.sample_name, 1)):
        remedy = f"allow {_key_patterns(scratch)}"
        return scratch.problem("semaphore", Status.WARNING, "Semaphore does not work", error, remedy)
    effect = f"a Semaphore with more than {MAX_WITHOUT_BOARD} permits tries them one by one, which is slower"
    if _has_no_related_keys(scratch):
        return Finding("semaphore", Status.WARNING, effect, _USE_A_HASH_TAG)
    roles = [board_role(role, MAX_WITHOUT_BOARD + 1) for role in BOARD_ROLES]
    _, board, line, waiters = keys = _related_keys(scratch, scratch.name, roles)
    problem = await _script_problem(
        scratch,
        "semaphore",
        effect,
        keys=keys,
        commands=board_scripts.sample_commands(board, line, waiters),
        real_keys=_related_keys(scratch, scratch.sample_name, roles),
    )
    message = f"Semaphore works, also with more than {MAX_WITHOUT_BOARD} permits"
    return problem or Finding("semaphore", Status.OK, message)
