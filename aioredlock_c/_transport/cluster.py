"""The way to one node of a cluster: each node that serves a lock has a session.

Where a replica takes over from its primary, the session goes there with all its leases.
"""

from __future__ import annotations

import contextlib
import secrets
import weakref
from collections.abc import Sequence
from typing import Any

from .._compat.asyncio import timeout
from .._core import Session
from .blocking import awaited
from .cluster_client import CONNECT_HOOKS, connect_hook, overrides_on_connect, refresh_slots_if_stale
from .direct import FAILOVER, DirectRoute
from .overrides import verbatim_executor
from .resp import Address, Link, ask, split
from .retries import retries_of, time_of

CHANNELS = 1000  # random channels to try until one belongs to the node


class Node:
    """Stands for the connection pool of one node alone.

    address: of the server that its session is, or will be, connected to.
    name: a key that is there.
    channel: the number of a channel that is there, as far as is known.
    """

    def __init__(self, client: Any, address: Address, name: str) -> None:
        self.client = weakref.ref(client)  # of the whole cluster
        self._used = False
        self.address = address
        self.name = name
        self.channel = 0

    @property
    def connection_class(self) -> Any:
        return _settings_of(self.client()).connection_class

    @property
    def connection_kwargs(self) -> dict[str, Any]:
        client, (host, port) = self.client(), self.address
        kwargs = {**_settings_of(client).connection_kwargs, "host": host, "port": port}
        for hook in CONNECT_HOOKS:
            if getattr(kwargs.get(hook), "__self__", None) is client and client is not None:
                kwargs[hook] = connect_hook(client)
        return kwargs

    @property
    def pools(self) -> Sequence[Any]:
        """Whom the client tells of new credentials."""
        client: Any = self.client()
        return (
            list(client.nodes_manager.nodes_cache.values()) if _is_async(client) else [_settings_of(client)]
        )

    async def find(self, limit: float) -> None:
        """Before each dial: where is it now? A replica may have taken over."""
        again, self._used = self._used, True
        with contextlib.suppress(Exception):  # it stays where it was
            client: Any = self.client()
            async with timeout(limit):
                if _is_async(client):  # a synchronous one has asked for the slots when it was made
                    await client.initialize()
                if again:
                    await refresh_slots_if_stale(client, self.address)
                    _moved.pop(client, None)
            if not again or self.address not in map(_address, client.get_primaries()):
                self.address = address_of(client, self.name)
            for _ in range(CHANNELS):
                self.channel = secrets.randbits(63) * 2 | 2
                if address_of(client, f"arl:{self.channel:016x}") == self.address:
                    break


class NodeRoute(DirectRoute):
    """See the module."""

    is_cluster = True

    def __init__(self, node: Node, errors: Any) -> None:
        super().__init__(node, errors)
        retry = getattr(node.client(), "retry", None)  # its connections may have none
        self.patience = max(time_of(retry) if retry else self.patience, FAILOVER)
        self.retries = max(retries_of(retry), self.retries)

    async def dial(self, session: Session) -> Link:
        node = self.pool()
        if node is not None:
            await node.find(self.reply_timeout)
        del node  # the client may go
        return await self.connect()

    async def greet(self, link: Link) -> None:
        client = self.client_of(self.pool())
        if client is not None and overrides_on_connect(client):  # which may have sent READONLY
            (reply,) = await ask(link, [("READWRITE",)], self.reply_timeout)
            if isinstance(reply, Exception):  # an error reply is tolerated: the ACL may forbid the command
                raise self.errors.ConnectionError(f"No reply to READWRITE: {reply!r}") from reply

    def client_of(self, pool: Any) -> Any:
        return None if pool is None else pool.client()

    async def connect_to(self, refusal: str) -> Link:
        node: Any = self.pool()
        _, (host, port) = _named(node.client(), refusal, node.address)
        return await self.connect(host=host, port=port)

    def probe(self, name: str) -> tuple[str, int]:
        node = self.pool()
        return (name, 0) if node is None else (node.name, node.channel)

    async def send(self, command: bytes) -> int:
        node = self.pool()
        if node is None:
            raise ReferenceError("the client is gone")
        (words,) = split(command)
        answer = await awaited(verbatim_executor(node.client()), *words)
        if words.released is not None:  # which the client may have sent twice
            return 1
        return int(answer or 0) if words[0] == "EVAL" else int(answer is not None)


# By client: the nodes that were used, and the slots that a server has said to be elsewhere.
_nodes: weakref.WeakKeyDictionary[Any, list[Node]] = weakref.WeakKeyDictionary()
_moved: weakref.WeakKeyDictionary[Any, dict[int, Address]] = weakref.WeakKeyDictionary()


def node_of(client: Any, name: str, refusal: str | None) -> Node:
    """The node that has a key. refusal: what another one has said about it: "MOVED 3999 127.0.0.1:6381"."""
    if refusal is not None:
        slot, there = _named(client, refusal, address_of(client, name))
        _moved.setdefault(client, {})[slot] = there
    address, nodes = address_of(client, name), _nodes.setdefault(client, [])
    for node in nodes:
        if node.address == address:
            node.name = name
            return node
    nodes.append(Node(client, address, name))
    return nodes[-1]


def _named(client: Any, refusal: str, asked: Address) -> tuple[int, Address]:
    """The slot and the server that a refusal names, as the client would take it.

    asked: who has refused; without a host it means itself.
    """
    slot, there = refusal.split()[-2:]
    host, _, port = there.rpartition(":")
    remap = getattr(client.nodes_manager, "remap_host_port", lambda *address: address)
    host, port = remap(host or asked[0], int(port))
    return int(slot), (host, int(port))


def nodes_of(client: Any) -> list[Node]:
    """Those that have been used."""
    return list(_nodes.get(client, ()))


def address_of(client: Any, name: str | bytes) -> Address:
    """Where a key is, as far as is known."""
    if isinstance(name, str):
        name = name.encode(client.encoder.encoding, "surrogateescape")
    slot = client.keyslot(name)
    moved = _moved.get(client, {})
    if slot in moved:
        return moved[slot]
    try:
        return _address(client.nodes_manager.get_node_from_slot(slot))
    except Exception:  # it has not asked for the slots yet
        return _address(_any_node(client))


def _address(node: Any) -> Address:
    return node.host, int(node.port)


def _any_node(client: Any) -> Any:
    return next(iter(client.nodes_manager.startup_nodes.values()))


def _is_async(client: Any) -> bool:
    return hasattr(client, "initialize")


def _settings_of(client: Any) -> Any:
    """What has the class and the arguments of its connections: of a synchronous client the pool of some node."""
    if _is_async(client):
        return _any_node(client)
    connection_of = getattr(client, "get_redis_connection", None) or client.get_valkey_connection
    node = client.get_default_node() or _any_node(client)  # close() clears the default node
    return connection_of(node).connection_pool
