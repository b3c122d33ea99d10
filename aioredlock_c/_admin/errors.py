"""Describe failures to an operator without revealing credentials."""

from __future__ import annotations

from collections.abc import Sequence

from redis.asyncio import Redis, SentinelConnectionPool
from redis.asyncio.sentinel import MasterNotFoundError
from redis.exceptions import RedisError

from .._clients.redact import hide


class CommandError(RedisError):
    """A failure whose message is written for the operator and contains no credentials."""


def sentinels_of(client: Redis) -> Sequence[Redis]:
    """Return the clients through which a client finds its primary. Without Sentinel there are none."""
    pool = client.connection_pool
    return pool.sentinel_manager.sentinels if isinstance(pool, SentinelConnectionPool) else ()


def describe_error(error: Exception, client: Redis) -> str:
    """Describe an error without the client's credentials, which servers and proxies sometimes echo."""
    if isinstance(error, CommandError):
        return str(error)
    if isinstance(error, UnicodeError):  # its message quotes the offending character
        return "a name or the URL contains characters that cannot be encoded"
    if isinstance(error, MasterNotFoundError):  # its message can list all settings of each sentinel's client
        return (
            "no sentinel has reported a working primary; check the sentinels' addresses, TLS and the primary"
        )
    text = str(error)
    for each in client, *sentinels_of(client):
        options = each.connection_pool.connection_kwargs
        text = hide(text, [options[name] for name in ("username", "password") if options.get(name)])
    return f"{type(error).__name__}: {text.strip()}"
