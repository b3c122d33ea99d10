"""A worker's clients, which reach every data node through that worker's proxy."""

from __future__ import annotations

from types import ModuleType
from typing import Any

HOST = "chaos.invalid"  # worker.py resolves this name to LOOPBACK, and can make the lookup fail
LOOPBACK = "127.0.0.1"  # a cluster client connects by itself, and uvloop would not find HOST
TIMEOUTS = {"socket_timeout": 1.0, "socket_connect_timeout": 1.0}


def new_client(library: ModuleType, port: int, service: str = "", remap: Any = ()) -> Any:
    """Return a client of `redis` or `redis.asyncio`.

    Args:
        port: That of the server, the sentinel or a cluster node.
        service: The name that the sentinel monitors.
        remap: For a cluster, the port of each node with that of its proxy.
    """
    if service:
        return library.Sentinel([(HOST, port)], **TIMEOUTS).master_for(service)
    if remap:
        proxies = dict(remap)
        return library.RedisCluster(
            LOOPBACK, port, address_remap=lambda node: (LOOPBACK, proxies.get(node[1], node[1])), **TIMEOUTS
        )
    return library.Redis(host=HOST, port=port, **TIMEOUTS)
