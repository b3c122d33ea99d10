"""Connect clients through a proxy, so that a test can break their connections."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Protocol

import redis.asyncio

from aioredlock_c import Redisson, _core
from support.clients import close_client
from support.proxy import Proxy
from support.servers import Server
from support.waiting import aeventually

SLACK = 2.0  # seconds of tolerance for a busy machine; the delays that tests must detect are longer


class _Endpoint(Protocol):
    host: str
    port: int


@asynccontextmanager
async def via(endpoint: _Endpoint, **options: Any) -> AsyncIterator[Any]:
    """Yield an asyncio client of a proxy or a server, and close it after the block."""
    client = redis.asyncio.Redis(host=endpoint.host, port=endpoint.port, **options)
    try:
        yield client
    finally:
        await close_client(client)


@contextmanager
def proxy_before(server: Server) -> Iterator[Proxy]:
    """Run a proxy in front of a server. Load the scripts first, so that no NOSCRIPT reply precedes the real one."""
    for text, _ in _core._scripts().values():
        server.admin().script_load(text)
    with Proxy(server.host, server.port) as proxy:
        yield proxy


async def connect_locks(client: Any) -> None:
    """Open the client's lock connection, by using a lock once."""
    async with Redisson(client, key=f"connect-{uuid.uuid4()}"):
        pass


async def cut_and_await(proxy: Proxy, fin: bool = False) -> None:
    """Close all connections, and wait until a client has reconnected."""
    opened = proxy.opened
    proxy.cut(fin)
    await aeventually(lambda: proxy.opened > opened)
