"""Create asyncio clients, and inspect or change a Redisson's key on the server."""

from __future__ import annotations

import gc
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import redis.asyncio

from support.servers import Server

Client = redis.asyncio.Redis


def on_server(key: object) -> str:
    """Return the name that a Redisson's key has on the server."""
    return f"redisson:{key}"


def make_client(server: Server, **options: Any) -> redis.asyncio.Redis:
    """Create an asyncio client of redis-py for this server."""
    client: redis.asyncio.Redis = redis.asyncio.Redis(host=server.host, port=server.port, **options)
    return client


async def close_client(client: Any) -> None:
    """Close a client of any supported version. redis-py 5.0.0 has no `aclose()`."""
    await (client.aclose() if hasattr(client, "aclose") else client.close())


@asynccontextmanager
async def client_of(server: Server, **options: Any) -> AsyncIterator[redis.asyncio.Redis]:
    """Yield a client, and close it after the block."""
    client = make_client(server, **options)
    try:
        yield client
    finally:
        await close_client(client)


def connections(server: Server) -> int:
    """Count the connections that this test has open, after collecting unreferenced clients."""
    gc.collect()
    return len(server.new_connections())


def value_of(server: Server, key: object) -> str | None:
    """Return the value of a Redisson's key, or None."""
    value = server.admin().get(on_server(key))
    return None if value is None else str(value)


def held_by_another(server: Server, key: object, seconds: float = 60) -> None:
    """Overwrite a Redisson's key with the token of another holder."""
    server.admin().set(on_server(key), "another", px=int(seconds * 1000))


def free(server: Server, key: object) -> None:
    """Delete a Redisson's key."""
    server.admin().delete(on_server(key))
