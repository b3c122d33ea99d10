"""Run the commands against locks of several clients, on a single server and on a cluster."""

import asyncio
import json

import pytest
import redis.asyncio
from support.clusters import SLOTS, call
from support.servers import HOST, running_server
from support.waiting import aeventually, eventually

from aioredlock_c import ReadWriteLock
from aioredlock_c.__main__ import main as command_line


@pytest.fixture(scope="module")
def standalone(any_server):
    with running_server(any_server.kind) as server:
        yield server


@pytest.fixture(scope="module")
def cluster(any_server):
    with running_server(any_server.kind, "--cluster-enabled", "yes", "--cluster-announce-ip", HOST) as server:
        call(server, "CLUSTER ADDSLOTS", *range(SLOTS))
        eventually(lambda: "cluster_state:ok" in call(server, "CLUSTER INFO"), 30)
        yield server


def exit_status(arguments):
    try:
        return command_line(arguments)
    except SystemExit as error:
        return error.code


class Site:
    """An empty server. Each of its clients queues like a process of its own."""

    def __init__(self, server, is_cluster, name, capsys):
        self.server, self.is_cluster, self.name, self.capsys = server, is_cluster, name, capsys
        self.db, self.clients = server.admin(), []
        self.db.flushall()

    def client(self):
        kind = redis.asyncio.RedisCluster if self.is_cluster else redis.asyncio.Redis
        self.clients.append(kind(host=HOST, port=self.server.port))
        return self.clients[-1]

    def lock(self):
        return ReadWriteLock(self.client(), self.name, lease=600, on_lost=lambda hold, error: None)

    async def cli(self, *arguments, url=None):
        status = await asyncio.to_thread(exit_status, [*arguments, "--url", url or self.server.url])
        return status, *self.capsys.readouterr()

    async def roles(self):
        """Return the roles, on which a lookup and a listing must agree."""
        results = [json.loads((await self.cli("who", *name, "--json"))[1]) for name in ([self.name], [])]
        named, listed = (sorted((each["role"], each["name"]) for each in result) for result in results)
        assert named == listed and all(name == self.name for _, name in named)
        return [role for role, _ in named]

    async def queued(self, pattern):
        await aeventually(lambda: self.db.keys(f"*{pattern}*:arl-queue"))

    def run(self, main):
        async def whole():
            try:
                await asyncio.wait_for(main(), 60)
            finally:
                for client in self.clients:
                    await (client.aclose() if hasattr(client, "aclose") else client.close())

        asyncio.run(whole())


@pytest.fixture(params=["standalone doc", "cluster doc", "cluster {shop}:doc"])
def site(request, capsys):
    kind, name = request.param.split()
    server = request.getfixturevalue(kind)
    if kind == "cluster" and server.admin().info()["redis_version"].startswith("6."):
        pytest.skip("a cluster has queues from Redis 7 on")
    return Site(server, kind == "cluster", name, capsys)
