"""Try `protect_locks` on one primary, without writing its term key, which would start a grace period."""

from __future__ import annotations

import math
from dataclasses import replace

from redis.exceptions import NoPermissionError, RedisError

from ... import _core
from ..._admin.node import Reply, expect, is_not_served
from ..._keys import (
    LEGACY_TERM_KEY,
    SAMPLE_KEYS,
    TERM_KEY,
    TERM_KEY_PATTERN,
    cluster_term_key,
    legacy_cluster_term_key,
    tagged_term_key,
)
from ..._session import shards
from ..._session.term_key import first_served_key, standalone_term_key
from .findings import Finding, Status
from .scratch import Scratch

# A lock's first WAIT, as in `arl_engine_usual_replica_timeout` of src/core/data.h.
MAX_WAIT_TIMEOUT, WAITS_PER_SOCKET_TIMEOUT = 0.5, 4
WAIT_SAMPLES = 3  # all must succeed, so that one lucky acknowledgement does not hide a varying lag

_NOT_WORKING = "protect_locks() does not work"
_ALLOW_KEYS = f"allow ~{TERM_KEY_PATTERN}"

# Put before the engine's TERM script, this replaces its SET with a permission check. The rest runs as for a lock.
_WITHOUT_WRITING = """\
local real = redis
local redis = setmetatable({}, {__index = real})
function redis.call(verb, ...)
  if verb ~= 'SET' then return real.call(verb, ...) end
  if real.acl_check_cmd and not real.acl_check_cmd(verb, ...) then error('this user may not SET the key') end
end
"""
_WRITE_AND_GET_TIME = """\
redis.call('SET', KEYS[1], 'x')
redis.call('DEL', KEYS[1])
local time = redis.call('TIME')
return time[1] * 1000 + time[2] / 1000
"""


async def try_protection(scratch: Scratch, replicas: int) -> Finding | None:
    """Try the commands and keys of `protect_locks(replicas=replicas)` on a primary where locks work.

    Returns:
        None if it works. Otherwise a finding, which has `replicas` if it works with a limitation.
    """
    key, legacy_key = await _term_keys(scratch)
    is_legacy = key == legacy_key
    term = await _read_term(scratch, "LEGACY_TERM" if is_legacy else "TERM", key, replicas)
    if _holds_other_data(term):
        return _foreign_data(scratch, _NOT_WORKING, key)
    if isinstance(term, RedisError):
        remedy = f"allow +wait +info +time ~{TERM_KEY_PATTERN}"
        return scratch.problem("protection", Status.WARNING, _NOT_WORKING, term, remedy)
    if problem := await _shards_problem(scratch):
        return problem
    if replicas and (problem := await _replicas_problem(scratch, replicas, has_term=expect(term, int) >= 0)):
        return problem

    if is_legacy:
        message = (
            "this user may access only the key arl-term, and so gets the weaker protection of version 0.3, "
            "which does not cover replicas that move between primaries"
        )
        return Finding("protection", Status.WARNING, message, _ALLOW_KEYS, replicas=replicas)
    return await _legacy_limitation(scratch, legacy_key, replicas)


async def _legacy_limitation(scratch: Scratch, key: bytes, replicas: int) -> Finding | None:
    """Try the term key of version 0.3, unless the user may not access it: this version does not need it."""
    effect = f"{_NOT_WORKING} in processes of version 0.3"
    term = await _read_term(scratch, "LEGACY_TERM", key, 0)
    if _holds_other_data(term):
        return replace(_foreign_data(scratch, effect, key), replicas=replicas)
    if isinstance(term, RedisError) and not isinstance(term, NoPermissionError):
        problem = scratch.problem("protection", Status.WARNING, effect, term, _ALLOW_KEYS)
        return replace(problem, replicas=replicas)
    return None


async def _term_keys(scratch: Scratch) -> tuple[bytes, bytes]:
    """Return the key that `find_term_key` would choose on this primary, and that of version 0.3."""

    async def errors_of(keys: list[bytes]) -> list[str]:
        return list(map(_error_code, await scratch.node.attempt_all([("PTTL", key) for key in keys])))

    if not scratch.database.is_cluster:
        return await standalone_term_key(errors_of), LEGACY_TERM_KEY
    # On a node with very few slots, the key depends on the name of a connection's first lock.
    tagged = tagged_term_key(scratch.sample_name if scratch.serves(scratch.sample_name) else scratch.name)
    key = await first_served_key(errors_of, cluster_term_key)
    legacy_key = await first_served_key(errors_of, legacy_cluster_term_key)
    return key or tagged, legacy_key or tagged.replace(TERM_KEY, LEGACY_TERM_KEY, 1)


def _error_code(reply: Reply) -> str:
    """Return the code by which the handshake would classify a reply. redis-py removes it from its exceptions."""
    if isinstance(reply, NoPermissionError):
        return "NOPERM"
    if is_not_served(reply):
        return "MOVED"
    return "ERR" if isinstance(reply, RedisError) else ""


async def _read_term(scratch: Scratch, script: str, key: bytes, replicas: int) -> Reply:
    text, _ = _core._scripts()[script]
    return await scratch.node.attempt("EVAL", _WITHOUT_WRITING + text, 1, key, replicas)


def _holds_other_data(reply: Reply) -> bool:
    return isinstance(reply, RedisError) and ("holds other data" in str(reply) or "WRONGTYPE" in str(reply))


def _foreign_data(scratch: Scratch, effect: str, key: bytes) -> Finding:
    message = f"{effect}: the key {scratch.database.decode(key)} holds other data"
    return Finding("protection", Status.WARNING, message, "rename or delete that key")


async def _shards_problem(scratch: Scratch) -> Finding | None:
    """Return a finding if the address leads to several shards, or if that cannot be ruled out.

    `shards.require_one_shard` refuses a lock's connection in the same cases, but its errors do not give the remedy.
    """
    replies = await scratch.node.attempt_all([("EVAL", shards.REPLICATION_ID, 1, key) for key in SAMPLE_KEYS])
    for reply in replies:
        if isinstance(reply, NoPermissionError):
            if scratch.database.is_cluster:  # a standalone server needs no samples
                return scratch.problem("protection", Status.WARNING, _NOT_WORKING, reply, _ALLOW_KEYS)
        elif isinstance(reply, RedisError) and not is_not_served(reply):
            return scratch.problem("protection", Status.WARNING, _NOT_WORKING, reply, "restore all shards")
    if (count := shards.count_shards(replies)) <= 1:
        return None
    message = f"{_NOT_WORKING}: this address leads to at least {count} shards"
    return Finding("protection", Status.WARNING, message, "connect to the nodes directly, or use fence()")


async def _replicas_problem(scratch: Scratch, replicas: int, has_term: bool) -> Finding | None:
    """Return a finding unless enough replicas confirm a write within the time that a lock's first attempt allows.

    `has_term` is false if the TERM script has already found too few responsive replicas.
    """
    needed = f"protect_locks(redis, replicas={replicas}) is needed to cover a failover, but"
    timeout = min(MAX_WAIT_TIMEOUT, scratch.node.socket_timeout / WAITS_PER_SOCKET_TIMEOUT)
    timeout_ms = math.ceil(1000 * timeout)
    write = "EVAL", _WRITE_AND_GET_TIME, 1, scratch.key
    for _ in range(WAIT_SAMPLES):
        replies = await scratch.node.attempt_all([write, ("WAIT", replicas, timeout_ms), write])
        if error := next((each for each in replies if isinstance(each, RedisError)), None):
            effect = f"{needed} WAIT is refused"
            return scratch.problem("protection", Status.WARNING, effect, error, "allow +wait")
        started_ms, confirmed, ended_ms = (expect(each, int) for each in replies)
        if confirmed < replicas:
            reason = f"{confirmed} of {replicas} replicas confirmed a write within {timeout_ms} ms"
        elif ended_ms - started_ms > timeout_ms:
            # The server notices a timeout late, so a lock would need luck.
            reason = f"replicas took {ended_ms - started_ms} ms to confirm a write, more than {timeout_ms} ms"
        else:
            continue
        effect = "would grant locks only after retries, if at all" if has_term else "would grant no locks"
        remedy = "add replicas, or bring them up to date"
        return Finding("protection", Status.WARNING, f"{needed} {effect}: {reason}", remedy)
    return None
