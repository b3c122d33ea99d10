"""Create, check and close the client of a `redis+sentinel://` URL."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import cast
from urllib.parse import SplitResult

from redis.asyncio import Redis, Sentinel, SentinelConnectionPool
from redis.asyncio.connection import parse_url
from redis.asyncio.sentinel import MasterNotFoundError
from redis.exceptions import AuthenticationError, NoPermissionError, RedisError, ResponseError

from .._admin.errors import CommandError, sentinels_of
from .._admin.node import Address
from .._clients.errors import is_permanent
from . import tls

DEFAULT_PORT = 26379
CREDENTIAL_OPTIONS = {"sentinel_username": "username", "sentinel_password": "password"}


def primary_client(
    addresses: Iterable[Address], service: str, url: SplitResult, defaults: Mapping[str, object]
) -> Redis:
    """Create a client of a service's primary, without connecting.

    Args:
        addresses: The sentinels. They share the primary's timeouts and TLS options, but not its credentials.
        service: The name under which they monitor the primary.
        url: The primary's settings as a redis:// or rediss:// URL, whose address is ignored.
        defaults: The options that apply unless the URL has them.
    """
    options = {**defaults, **parse_url(url.geturl()), "ssl": url.scheme == "rediss"}
    for name in "host", "port", "connection_class":
        options.pop(name, None)
    shared = {name: value for name, value in options.items() if name.startswith("ssl") or name in defaults}
    credentials = {name: options.pop(option, None) for option, name in CREDENTIAL_OPTIONS.items()}
    # Without retries, the next sentinel is asked as soon as one has failed.
    manager = Sentinel(addresses, sentinel_kwargs=shared | credentials | {"retry": None})
    client: Redis = manager.master_for(service, **options)  # type: ignore[arg-type]
    return client


@asynccontextmanager
async def closing(client: Redis) -> AsyncIterator[Redis]:
    """Close any client after the block, together with those of its sentinels, which redis-py leaves open."""
    async with AsyncExitStack() as stack:
        for each in *sentinels_of(client), client:
            await stack.enter_async_context(each)
        yield client


@asynccontextmanager
async def explaining_mistakes(client: Redis) -> AsyncIterator[None]:
    """Raise CommandError if the block cannot connect because the URL is wrong for the server or for every sentinel.

    redis-py reports that like an outage, for whose end `run` would wait forever.
    """
    try:
        yield
    except MasterNotFoundError:
        service = cast(SentinelConnectionPool, client.connection_pool).service_name
        mistakes = await asyncio.gather(*(_mistake(each, service) for each in sentinels_of(client)))
        if all(mistakes):
            raise CommandError(mistakes[0]) from None
        raise
    except RedisError as error:
        tls.check_ca_path(client, error)
        raise


async def _mistake(sentinel: Redis, service: str) -> str | None:
    """Return why waiting for this sentinel cannot help, or None if it can."""
    try:
        if service not in await sentinel.sentinel_masters():
            return "the sentinels do not monitor this SERVICE; use a name that SENTINEL MASTERS lists"
    except (AuthenticationError, NoPermissionError):
        return "the sentinels deny access; check sentinel_username, sentinel_password and their permissions"
    except ResponseError:
        return (
            f"the hosts do not reply like sentinels, whose usual port is {DEFAULT_PORT}; check the addresses"
        )
    except RedisError as error:
        tls.check_ca_path(sentinel, error)
        if is_permanent(error, has_worked=False):
            return "cannot connect to the sentinels; check their host names and TLS certificates"
    return None
