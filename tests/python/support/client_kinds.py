"""Every kind of client behind one interface: each library, asyncio and synchronous, on each topology."""

from __future__ import annotations

import contextlib
import importlib
import importlib.util
import inspect
import sys
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis

import aioredlock_c
from aioredlock_c import sync
from support.servers import HOST, start_server
from support.tls import NAME, relay
from support.waiting import eventually


@dataclass(frozen=True)
class Endpoints:
    """The ports of the servers, the path of the Unix socket, and the CA file for TLS."""

    tcp: int
    tls: int
    sentinel: int
    cluster: int
    unix: str
    authority: str


@contextlib.contextmanager
def running_endpoints(server_kind: str, directory: Path) -> Iterator[Endpoints]:
    """Start a server with a TLS proxy and a sentinel, and a cluster of one node."""
    with contextlib.ExitStack() as stack:

        def start(*options: str, config: str | None = None) -> Any:
            server = start_server(server_kind, *options, config=config)
            stack.callback(server.stop)
            return server

        node, server = start("--cluster-enabled", "yes", "--cluster-announce-ip", HOST), start()
        node.admin().execute_command("CLUSTER", "ADDSLOTS", *range(16384))
        sentinel = start("--sentinel", config=f"sentinel monitor main {HOST} {server.port} 1\n")
        proxy, authority = relay(HOST, server.port, directory)
        stack.enter_context(proxy)
        eventually(lambda: "cluster_state:ok" in node.admin().execute_command("CLUSTER", "INFO"), 30)
        yield Endpoints(server.port, proxy.port, sentinel.port, node.port, server.unix_path, str(authority))


async def resolved(result: Any) -> Any:
    """Return the result of a method of a synchronous or an asyncio object."""
    return await result if inspect.isawaitable(result) else result


@dataclass(frozen=True)
class Kind:
    module: str
    topology: str

    def __str__(self) -> str:
        # conftest.py takes "asyncio" in a test ID for the event loop.
        return f"{self.library}-{'sync' if self.is_sync else 'async'}-{self.topology}"

    @property
    def library(self) -> str:
        return self.module.partition(".")[0]

    @property
    def is_sync(self) -> bool:
        return self.module in ("redis", "valkey")

    @property
    def client_class(self) -> Any:
        name = "Valkey" if self.library == "valkey" else "Redis"
        return getattr(importlib.import_module(self.module), name + "Cluster" * (self.topology == "cluster"))

    def client(self, at: Endpoints, host: str = NAME, **options: Any) -> Any:
        if self.topology == "sentinel":
            sentinel = importlib.import_module(f"{self.module}.sentinel").Sentinel([(host, at.sentinel)])
            return sentinel.master_for("main", **options)
        if self.topology == "unix":
            return self.client_class(unix_socket_path=at.unix, **options)
        if self.topology == "tls":
            options.update(ssl=True, ssl_ca_certs=at.authority, ssl_check_hostname=True)
        port = {"tls": at.tls, "cluster": at.cluster}.get(self.topology, at.tcp)
        return self.client_class(host=host, port=port, **options)

    @contextlib.asynccontextmanager
    async def opened(self, at: Endpoints, host: str = NAME, **options: Any) -> AsyncIterator[Any]:
        client = self.client(at, host, **options)
        try:
            yield client
        finally:
            await close(client)

    def lock(self, client: Any, name: str, **options: Any) -> Any:
        if self.topology == "relay":
            client = aioredlock_c.Relay(client.execute_command)
        return (sync.Lock if self.is_sync else aioredlock_c.Lock)(client, name, **options)

    async def lock_once(self, client: Any, name: str) -> None:
        lock = self.lock(client, name, blocking_timeout=20)
        assert await resolved(lock.acquire())
        await resolved(lock.release())

    def admin(self, at: Endpoints) -> Any:
        """Return a new client of the server that stores this kind's locks."""
        return redis.Redis(HOST, at.cluster if self.topology == "cluster" else at.tcp, decode_responses=True)


async def close(client: Any) -> None:
    """Close a client, with its pool and its sentinels."""
    await resolved(client.aclose() if hasattr(client, "aclose") else client.close())
    if (pool := getattr(client, "connection_pool", None)) is not None:
        await resolved(pool.disconnect())
        for sentinel in pool.sentinel_manager.sentinels if hasattr(pool, "sentinel_manager") else ():
            await close(sentinel)


def kinds(*topologies: str) -> list[Kind]:
    """Return the installed kinds of client for these topologies; by default for all."""
    found = [
        Kind(module, topology)
        for module in ("redis.asyncio", "redis", "valkey.asyncio", "valkey")
        for topology in ("tcp", "tls", "unix", "sentinel", "cluster")
    ]
    found.append(Kind("redis.asyncio", "relay"))
    if sys.version_info < (3, 11):
        found += [Kind("aioredis", topology) for topology in ("tcp", "tls", "unix")]
    installed = [kind for kind in found if importlib.util.find_spec(kind.library)]
    return [kind for kind in installed if not topologies or kind.topology in topologies]
