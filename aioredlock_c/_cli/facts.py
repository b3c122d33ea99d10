"""Read a server's description of itself, for the `check` command."""

from __future__ import annotations

from .node import Node


def _fields(reply: object) -> dict[str, str]:
    """Return the text fields of a reply that alternates names and values; none for an error."""
    items = reply if isinstance(reply, list) else []
    return {
        name.decode(errors="replace"): value.decode(errors="replace")
        for name, value in zip(items[::2], items[1::2], strict=False)
        if isinstance(name, bytes) and isinstance(value, bytes)
    }


async def read_facts(node: Node) -> dict[str, str]:
    """Return the fields of INFO. Those that are missing are taken from HELLO and CONFIG GET, if possible."""
    info = await node.attempt("INFO")
    lines = info.decode(errors="replace").splitlines() if isinstance(info, bytes) else []
    facts = dict(line.split(":", 1) for line in lines if ":" in line)
    if "role" not in facts or "redis_version" not in facts:
        hello = _fields(await node.attempt("HELLO"))
        facts.setdefault("role", hello.get("role", ""))
        facts.setdefault("redis_version", hello.get("version", ""))
        facts.setdefault("cluster_enabled", "1" if hello.get("mode") == "cluster" else "")
    if "maxmemory_policy" not in facts:
        for name, value in _fields(await node.attempt("CONFIG", "GET", "maxmemory*")).items():
            facts.setdefault(name.replace("-", "_"), value)
    return facts


async def listed_replicas(node: Node) -> int | None:
    """Count a cluster node's replicas, including those that are down."""
    table = await node.attempt("CLUSTER", "NODES")
    if not isinstance(table, bytes):
        return None
    rows = [line.split()[:4] for line in table.splitlines()]
    own_ids = {node_id for node_id, _, flags, _ in rows if b"myself" in flags}
    return sum(primary_id in own_ids for *_, primary_id in rows)
