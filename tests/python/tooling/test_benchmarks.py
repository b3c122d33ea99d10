"""The benchmarks must count the commands that the server receives, including receipts."""

from __future__ import annotations

import asyncio
import math

import pytest
import redis.asyncio
from support.looped import HOST
from support.proxy import Proxy
from support.servers import Server, start_server

from aioredlock_c import Lock
from benchmarks.permits import CountingProxy
from benchmarks.scenarios.fleet import count_commands

ATTEMPTS = 10


@pytest.fixture
def private_server(any_server: Server):
    server = start_server(any_server.kind)
    yield server
    server.stop()


async def compare_counts(server: Server, proxy_port: int, count) -> None:
    """Try to acquire a taken lock. That runs no script, whose inner commands the server would count too."""
    async with (
        redis.asyncio.Redis(host=server.host, port=server.port) as admin,
        redis.asyncio.Redis(host=HOST, port=proxy_port) as client,
    ):
        await admin.set("taken", "by another client")
        lock = Lock(client, "taken", blocking=False)
        assert not await lock.acquire()  # connects
        await admin.config_resetstat()
        before = count()
        for _ in range(ATTEMPTS):
            assert not await lock.acquire()
        stats = await admin.info("commandstats")
        assert stats["cmdstat_ping"]["calls"] >= ATTEMPTS
        assert count() - before == sum(each["calls"] for name, each in stats.items() if "config" not in name)


def test_the_fleet_scenario_counts_as_the_server_does(private_server: Server) -> None:
    with Proxy(private_server.host, private_server.port) as proxy:
        asyncio.run(compare_counts(private_server, proxy.port, lambda: count_commands(proxy, 0, math.inf)))


def test_the_semaphore_scenario_counts_as_the_server_does(private_server: Server) -> None:
    async def main() -> None:
        proxy = CountingProxy(private_server.port)
        listener = await asyncio.start_server(proxy.serve, HOST, 0)
        try:
            await compare_counts(private_server, listener.sockets[0].getsockname()[1], lambda: proxy.commands)
        finally:
            listener.close()

    asyncio.run(main())
