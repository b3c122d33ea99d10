"""Explain the mistakes in a URL that show only when connecting.

redis-py reports most of them like an outage, for whose end `run` would wait forever.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import cast

from redis.asyncio import Redis, SentinelConnectionPool
from redis.asyncio.sentinel import MasterNotFoundError
from redis.exceptions import AuthenticationError, NoPermissionError, RedisError, ResponseError

from .._admin.errors import CommandError, describe_error, sentinels_of
from .._clients.errors import is_permanent
from . import sentinels, tls
from .urls import shown

_DISCONNECTED = re.compile(r"reset by peer|closed by server")


async def describe_failure(url: str, client: Redis, error: Exception) -> str:
    """Describe a failure that may come from a wrong URL, with the server's address and without credentials."""
    line = f"{shown(url)}: {describe_error(error, client)}"
    # A port with TLS closes a connection without it. So does a server that shuts down, and twemproxy after a command
    # that it does not know.
    was_closed = not isinstance(error, CommandError) and _DISCONNECTED.search(line)
    if line.startswith("redis://") and was_closed and not await tls.replies_without_tls(client):
        return f"{line.removesuffix('.')}; if this port expects TLS, use rediss://"
    return line


@asynccontextmanager
async def explaining_mistakes(client: Redis) -> AsyncIterator[None]:
    """Raise CommandError if the block cannot connect because the URL is wrong for the server or for every sentinel."""
    try:
        yield
    except MasterNotFoundError:
        service = cast(SentinelConnectionPool, client.connection_pool).service_name
        mistakes = await asyncio.gather(*(_sentinel_mistake(each, service) for each in sentinels_of(client)))
        if all(mistakes):
            raise CommandError(mistakes[0]) from None
        raise
    except RedisError as error:
        tls.check_ca_path(client, error)
        if await tls.is_port_without_tls(client, error):
            raise CommandError(
                "the server does not use TLS on this port; use its TLS port, or redis:// instead of rediss://"
            ) from None
        raise


async def _sentinel_mistake(sentinel: Redis, service: str) -> str | None:
    """Return why waiting for this sentinel cannot help, or None if it can."""
    try:
        if service not in await sentinel.sentinel_masters():
            return "the sentinels do not monitor this SERVICE; use a name that SENTINEL MASTERS lists"
    except (AuthenticationError, NoPermissionError):
        return "the sentinels deny access; check sentinel_username, sentinel_password and their permissions"
    except ResponseError:
        port = sentinels.DEFAULT_PORT
        return f"the hosts do not reply like sentinels, whose usual port is {port}; check the addresses"
    except RedisError as error:
        tls.check_ca_path(sentinel, error)
        if await tls.is_port_without_tls(sentinel, error):
            return "the sentinels do not use TLS on these ports; use their TLS ports, or redis+sentinel://"
        if is_permanent(error, has_worked=False):
            return "cannot connect to the sentinels; check their host names and TLS certificates"
    return None
