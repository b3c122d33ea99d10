"""Typed adapter for redis-py and its forks, valkey-py and aioredis."""

from __future__ import annotations

from collections.abc import Callable, Mapping

LIBRARIES = frozenset({"redis", "valkey", "aioredis"})

# The methods through which a script of redis-py's lock passes. A subclass can rewrite keys in any of them.
COMMAND_METHODS = ("evalsha", "execute_command", "_execute_command")

# The option of `execute_command` with which the libraries fetch binary replies, as for DUMP. aioredis ignores it.
RAW_REPLY: Mapping[str, object] = {"NEVER_DECODE": True}


def pool_or_client(client: object) -> object:
    """Return the owner of a client's connections: its pool, or the client itself on a cluster."""
    pool = getattr(client, "connection_pool", None)
    return client if pool is None else pool


def settings_of(client: object) -> Mapping[str, object]:
    """Return the arguments with which a client, or a pool, creates connections."""
    return getattr(getattr(client, "nodes_manager", None) or pool_or_client(client), "connection_kwargs", {})


def max_connections(client: object) -> int | None:
    """Return the size of the client's pool (per node on a cluster), if it is known."""
    size = getattr(pool_or_client(client), "max_connections", None) or settings_of(client).get(
        "max_connections"
    )
    return size if isinstance(size, int) else None


def caches_replies(client: object) -> bool:
    """Tell whether client-side caching is on, so that GET may not reach the server."""
    settings = settings_of(client)
    return (
        getattr(pool_or_client(client), "cache", None) is not None
        or bool(settings.get("cache_enabled"))
        or settings.get("client_cache") is not None
    )


def execute_methods(client_class: type) -> list[Callable[..., object]]:
    """List the implementations that send a command, the one to prefer for bypassing overrides first.

    The synchronous client's `execute_command` only calls `_execute_command`, which may be overridden too. In cluster
    clients that name has another signature.
    """
    is_cluster = hasattr(client_class, "keyslot")
    names = ["execute_command"] if is_cluster else ["_execute_command", "execute_command"]
    return [vars(base)[name] for name in names for base in client_class.__mro__ if name in vars(base)]


def text_of(value: object) -> str:
    """Convert an argument or a reply, which the libraries allow to be bytes, to text."""
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)
