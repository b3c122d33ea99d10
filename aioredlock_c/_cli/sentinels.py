"""Create and close the client of a `redis+sentinel://` URL."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from urllib.parse import SplitResult

from redis.asyncio import Redis, Sentinel
from redis.asyncio.connection import parse_url

from .._admin.errors import sentinels_of
from .._admin.node import Address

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
        defaults: The protocol and the timeouts, which apply to both unless the URL has others.
    """
    options = {**defaults, **parse_url(url.geturl()), "ssl": url.scheme == "rediss"}
    for name in "host", "port", "connection_class":
        options.pop(name, None)
    tls_and_defaults = {
        name: value for name, value in options.items() if name.startswith("ssl") or name in defaults
    }
    credentials = {name: options.pop(option, None) for option, name in CREDENTIAL_OPTIONS.items()}
    # Without retries, the next sentinel is asked as soon as one has failed.
    manager = Sentinel(addresses, sentinel_kwargs=tls_and_defaults | credentials | {"retry": None})
    client: Redis = manager.master_for(service, **options)  # type: ignore[arg-type]
    return client


@asynccontextmanager
async def closing(client: Redis) -> AsyncIterator[Redis]:
    """Close any client after the block, together with those of its sentinels, which redis-py leaves open."""
    async with AsyncExitStack() as stack:
        for each in *sentinels_of(client), client:
            await stack.enter_async_context(each)
        yield client
