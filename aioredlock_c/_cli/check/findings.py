"""The results of the `check` command, and the verdicts that follow from a server's description of itself."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum

MIN_VERSION = 6, 2
# With less free memory, the buffers and scripts of a few new connections can fill a server.
MIN_FREE_SHARE, MIN_FREE_BYTES = 0.05, 1 << 20
MAX_REPLICA_LAG = 2  # seconds without an acknowledgement, as in the script of protect_locks()
ASK_THE_SERVER = "allow +info, or check the server itself if this is a proxy"


class Status(Enum):
    """The verdict of one finding."""

    OK = "ok"
    WARNING = "warning"  # locks work, with a limitation
    UNKNOWN = "unknown"
    FAIL = "fail"


@dataclass(frozen=True, slots=True)
class Finding:
    """One line of the report."""

    check: str  # the subject, such as "eviction"
    status: Status
    message: str
    remedy: str | None = None  # what the operator can do; None if nothing is necessary
    node: str | None = None  # the address of the cluster node that it is about
    replicas: int | None = None  # the argument with which `protect_locks` works


@dataclass(frozen=True, slots=True)
class Replicas:
    """The replicas of one primary."""

    known: int  # how many the primary has, including those that a cluster lists although they are down
    online: int  # how many are connected, have finished their first synchronization, and respond
    may_have_more: bool = False  # none is connected, but the server has recently taken part in replication

    @property
    def majority(self) -> int:
        """How many replicas form a majority together with the primary."""
        return (self.known + 1) // 2


def judge_server(facts: Mapping[str, str]) -> Finding:
    """Judge the version and the role. `facts` has the fields of INFO."""
    version = facts.get("valkey_version") or facts.get("redis_version", "")
    numbers = re.match(r"(\d+)\.(\d+)", version)
    if facts.get("role") in ("slave", "replica"):
        address = f", {facts['master_host']}:{facts.get('master_port')}" if "master_host" in facts else ""
        return Finding("server", Status.FAIL, "this is a replica", f"use the URL of its primary{address}")
    if numbers and (int(numbers[1]), int(numbers[2])) < MIN_VERSION:
        message = f"version {version} is not supported"
        return Finding("server", Status.FAIL, message, "use Redis 6.2 or later, or Valkey")
    if not numbers or facts.get("role") != "master":
        return Finding("server", Status.UNKNOWN, "the version or the role is not reported", ASK_THE_SERVER)
    return Finding("server", Status.OK, f"a primary, version {version}")


def _is_nearly_full(facts: Mapping[str, str]) -> bool:
    used, exempt, limit = (
        int(text) if (text := facts.get(name, "")).isdecimal() else 0
        for name in ("used_memory", "mem_not_counted_for_evict", "maxmemory")
    )
    return bool(used and limit) and limit - (used - exempt) < max(limit * MIN_FREE_SHARE, MIN_FREE_BYTES)


def judge_eviction(facts: Mapping[str, str]) -> Finding:
    """Judge the eviction policy. Locks expire, so the volatile-* policies evict them too."""
    policy, remedy = facts.get("maxmemory_policy"), "set maxmemory-policy to noeviction"
    if not policy:
        return Finding("eviction", Status.UNKNOWN, "maxmemory-policy is not reported", ASK_THE_SERVER)
    if policy == "noeviction":
        if _is_nearly_full(facts):
            message = "maxmemory is reached or nearly reached, and a full server grants no locks"
            return Finding("eviction", Status.WARNING, message, "free memory or raise maxmemory")
        return Finding("eviction", Status.OK, "maxmemory-policy is noeviction")
    if facts.get("maxmemory") == "0":
        message = f"{policy} can delete held locks once maxmemory is set"
        return Finding("eviction", Status.WARNING, message, remedy)
    return Finding("eviction", Status.FAIL, f"{policy} can delete held locks when memory is full", remedy)


def _is_online(replica: str) -> bool:
    lag = re.search(r"\blag=(\d+)", replica)
    return "state=online" in replica and (lag is None or int(lag[1]) <= MAX_REPLICA_LAG)


def count_replicas(facts: Mapping[str, str], listed: int | None) -> Replicas | None:
    """Count the replicas, or return None if they are not reported. `listed` is a cluster's own count."""
    if not facts.get("connected_slaves", "").isdecimal():
        return None
    known = max(int(facts["connected_slaves"]), listed or 0)
    online = sum(_is_online(value) for name, value in facts.items() if re.fullmatch(r"slave\d+", name))
    may_have_more = not known and listed is None and facts.get("repl_backlog_active") == "1"
    return Replicas(known, online, may_have_more)


def judge_replicas(replicas: Replicas | None) -> Finding:
    """Judge whether all replicas are online."""
    if replicas is None:
        return Finding("replicas", Status.UNKNOWN, "the replicas are not reported", ASK_THE_SERVER)
    remedy = "check again when all replicas are online"
    if replicas.may_have_more:
        message = "none is connected, but the server has a replication backlog, so a replica may be down"
        return Finding("replicas", Status.WARNING, message, remedy)
    if replicas.online < replicas.known:
        return Finding("replicas", Status.WARNING, f"{replicas.online} of {replicas.known} online", remedy)
    return Finding("replicas", Status.OK, f"{replicas.online} online" if replicas.online else "none")


def recommend_protection(required: int, shards: Sequence[Replicas]) -> Finding:
    """Describe what `protect_locks(replicas=required)` gives, after it has been tried on every primary."""
    works = f"protect_locks(redis, replicas={required}) works"
    status, remedy = Status.OK, None
    if any(shard.may_have_more for shard in shards):
        status, remedy = Status.WARNING, "with n servers that can become the primary, pass replicas=n // 2"
        message = f"{works}, but does not cover every failover if a replica exists"
    elif not required:
        message = f"{works}; without it, a restart can give a lock two holders"
    elif any(shard.online <= required for shard in shards):
        status, remedy = Status.WARNING, f"keep {required + 1} replicas of each primary online"
        message = f"{works}, but grants no locks after one more server has failed"
    else:
        message = f"{works}; without it, a failover or a restart can give a lock two holders"
    return Finding("protection", status, message, remedy, replicas=required)


def with_server_count(finding: Finding, shards: Sequence[Replicas]) -> Finding:
    """Say on how many servers the value of `replicas` is based, because `check` cannot see all of them."""
    if not shards:
        return finding
    count = 1 + max(shard.known for shard in shards)
    seen = f"{count} server{'s' if count > 1 else ''}{' in the largest shard' if len(shards) > 1 else ''}"
    rule = "unreachable and chained ones count too, and n servers need replicas=n // 2"
    return replace(finding, message=f"{finding.message}. Saw {seen}; {rule}")


def with_advice(limitation: Finding, advice: Finding) -> Finding:
    """Combine a limitation with the result of `recommend_protection`, so that no "ok" contradicts it."""
    remedy = "; ".join(filter(None, (limitation.remedy, advice.remedy)))
    return replace(limitation, message=f"{limitation.message}. Otherwise, {advice.message}", remedy=remedy)
