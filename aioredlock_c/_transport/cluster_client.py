"""Adapter for two internals of the cluster clients: their connect hook and their slot map."""

from __future__ import annotations

import inspect
import weakref
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol, cast

from .._compat.asyncio import jitter
from .blocking import awaited
from .resp import Address

CONNECT_HOOKS = ("redis_connect_func", "valkey_connect_func")  # arguments of connections


class Connection(Protocol):
    def on_connect(self) -> object: ...


class Executor(Protocol):
    def execute_command(self, command: str) -> object: ...


class ClusterNode(Protocol):
    host: str
    port: int


class NodesManager(Protocol):
    def initialize(self) -> object: ...

    def get_node_from_slot(self, slot: int) -> ClusterNode: ...

    def remap_host_port(self, host: str, port: int) -> Address: ...


class ClusterClient(Protocol):
    """RedisCluster or ValkeyCluster. Methods that return `object` are coroutine functions in the asyncio clients."""

    nodes_manager: NodesManager

    def on_connect(self, connection: Connection) -> object: ...

    def get_nodes(self) -> Sequence[ClusterNode]: ...

    def get_node(self, host: str, port: int) -> ClusterNode | None: ...


def overrides_on_connect(client: ClusterClient) -> bool:
    """Tell whether the application has replaced the client's `on_connect`, usually in a subclass."""
    return not getattr(client.on_connect, "__module__", "").startswith(("redis.", "valkey."))


def connect_hook(client: ClusterClient) -> Callable[[Connection], object]:
    """Return a replacement for `client.on_connect` that runs the application's connection setup.

    The bound method would keep the client alive. It may also send READONLY, after which a demoted primary no longer
    redirects scripts to its successor.
    """
    reference = weakref.ref(client)

    def on_connect(connection: Connection) -> object:
        owner = reference()
        if owner is not None and overrides_on_connect(owner):
            return owner.on_connect(connection)
        result = connection.on_connect()
        if (
            user_hook := getattr(owner, "user_on_connect_func", None)
        ) is not None:  # synchronous clients only
            user_hook(connection)
        return result

    async def on_connect_async(connection: Connection) -> None:
        await cast(Awaitable[None], on_connect(connection))

    return on_connect_async if inspect.iscoroutinefunction(client.on_connect) else on_connect


async def refresh_slots_if_stale(client: ClusterClient, suspect: Address) -> None:
    """Have the client reload its slot map, unless a node confirms that the map is current.

    In many library versions a reload closes the client's connections, which breaks the application's commands.

    Args:
        client: the application's client.
        suspect: the node that may have failed. It is queried last.
    """
    nodes = list(client.get_nodes())
    jitter.shuffle(nodes)  # one unresponsive node must not stall every attempt
    for node in sorted(nodes, key=lambda node: (node.host, int(node.port)) == suspect):
        try:
            if await _confirms_slots(client, node):
                return
        except Exception:  # try the next node
            continue
        break
    await awaited(client.nodes_manager.initialize)


async def _confirms_slots(client: ClusterClient, node: ClusterNode) -> bool:
    """Compare the ends of each slot range, which reveals every failover. MOVED replies reveal the rest."""
    manager = client.nodes_manager
    ranges = await awaited(_executor_of(client, node).execute_command, "CLUSTER SLOTS")
    for first, last, (host, port, *_), *_ in ranges:
        name = host.decode() if isinstance(host, bytes) else host
        primary = client.get_node(*manager.remap_host_port(name or node.host, int(port)))
        if any(manager.get_node_from_slot(slot) != primary for slot in (first, last)):
            return False
    return bool(ranges)


def _executor_of(client: ClusterClient, node: ClusterNode) -> Executor:
    """Return the object that sends a command to one node, without the cluster client's retries and reloads."""
    client_of = getattr(client, "get_redis_connection", None) or getattr(
        client, "get_valkey_connection", None
    )
    return cast(Executor, node if client_of is None else client_of(node))
