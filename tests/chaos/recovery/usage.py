"""Measure a worker's threads and connections, and describe its state for a diagnosis."""

from __future__ import annotations

import asyncio
import faulthandler
import gc
import socket
import sys
from collections.abc import Iterator
from dataclasses import dataclass

import psutil
import redis
import redis.asyncio

from aioredlock_c._core import _sessions, _skip
from chaos.recovery.clients import Address

OBSERVATION = 2.0  # seconds; longer than the backoff between two connection attempts


@dataclass
class Usage:
    """What a process uses while it has no locks. The lists have IP addresses, or () for a disconnected socket.

    Attributes:
        pooled: The connections that are free in redis-py's pools, which never shrink.
        connections: All other connections.
        attempts: The connection attempts during the observation.
        known_primaries: The primaries in a cluster client's slot map.
    """

    threads: int
    pooled: list[Address]
    connections: list[Address]
    attempts: list[Address]
    known_primaries: list[Address]


def _pooled_descriptors() -> Iterator[int]:
    for each in gc.get_objects():
        if issubclass(type(each), redis.ConnectionPool):
            yield from (free._sock.fileno() for free in each._available_connections if free._sock)
        elif issubclass(type(each), redis.asyncio.ConnectionPool | redis.asyncio.cluster.ClusterNode):
            pool = each._free if hasattr(each, "_free") else each._available_connections
            yield from (free._writer.get_extra_info("socket").fileno() for free in pool if free._writer)


async def measure(client) -> Usage:
    attempts = []

    def audit(event: str, arguments: tuple) -> None:
        if event == "socket.connect":
            attempts.append(arguments[1])

    gc.collect()  # redis-py leaves the pools of former nodes to the collector
    sys.addaudithook(audit)
    await asyncio.sleep(OBSERVATION)
    process, pooled = psutil.Process(), set(_pooled_descriptors())
    primaries = client.get_primaries() if hasattr(client, "get_primaries") else []
    known = [socket.getaddrinfo(node.host, node.port)[0][4] for node in primaries]
    usage = Usage(process.num_threads(), [], [], list(attempts), known)
    for each in process.net_connections("tcp"):
        (usage.pooled if each.fd in pooled else usage.connections).append(tuple(each.raddr))
    return usage


def skip_time(seconds: float) -> None:
    """Advance the engine's clock, and let the sessions of every loop notice."""
    _skip(seconds)
    for session in _sessions():
        session.loop.call_soon_threadsafe(session._arm, 0)


def describe_sessions() -> list[str]:
    """Return a line for each session, and write the stack of each thread to the log. No check depends on this."""
    faulthandler.dump_traceback()
    lines = []
    for session in _sessions():
        address, link = getattr(session.pool(), "address", session.route.address), session._link
        state = f"connected to {link.address}, channel {link.channel:x}" if link else "not connected"
        lines.append(f"session for {address}: {state}, latest error reply {session._error_reply!r}")
    return lines
