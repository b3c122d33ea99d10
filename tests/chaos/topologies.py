"""The servers of a run with Sentinel or a cluster. The primaries never change; `chaos.failover` tests that."""

from __future__ import annotations

import asyncio
import random
import subprocess
from contextlib import ExitStack
from pathlib import Path

import redis.asyncio
from support.clusters import call, call_all, running_cluster
from support.servers import start_server

from chaos.server import HOST, ChaosServer, Route

NEVER_MS = 86_400_000  # until an unresponsive server counts as failed


class ChaosSentinel(ChaosServer):
    """A primary and a sentinel. Each worker has its own service name, which leads to that worker's proxy."""

    def __init__(self, kind: str, directory: Path, keep: bool) -> None:
        super().__init__(kind, directory, keep)
        self._sentinel = start_server(kind, "--sentinel", config="")

    def route(self, proxies: dict[int, int]) -> Route:
        port = proxies[self.port]
        service = f"proxy-{port}"
        call(self._sentinel, "SENTINEL MONITOR", service, HOST, port, 2)  # it cannot reach this quorum
        call(self._sentinel, "SENTINEL SET", service, "down-after-milliseconds", NEVER_MS)
        return {"port": self._sentinel.port, "service": service}

    async def stop(self) -> None:
        self._sentinel.stop()
        await super().stop()


class ChaosCluster(ChaosServer):
    """Three primaries. A worker's `address_remap` leads to its proxy for each node."""

    def __init__(self, kind: str, directory: Path, keep: bool) -> None:
        super().__init__(kind, directory, keep)
        self._stack = ExitStack()
        self._dice = random.Random(0)

    async def start(self) -> None:
        self._cluster = self._stack.enter_context(running_cluster(self.kind))
        for node in self._cluster.servers:
            call(node, "CONFIG SET", "cluster-node-timeout", NEVER_MS)
        self.ports = [node.port for node in self._cluster.servers]
        self._admin = redis.asyncio.RedisCluster(HOST, self.ports[0], decode_responses=True)

    def route(self, proxies: dict[int, int]) -> Route:
        return {"port": proxies[self.ports[0]], "remap": list(proxies.items())}

    async def restart(self, pause: float) -> None:
        """Drop the connections, the scripts and, without `keep`, the data of every primary.

        A node that really restarts rejects commands for 2 s, and the plans restart about that often.
        """
        commands = [("CLIENT KILL", "TYPE", "normal"), ("CLIENT KILL", "TYPE", "pubsub"), ("SCRIPT FLUSH",)]
        async with self._one_at_a_time:
            for node in self._cluster.primaries:
                await asyncio.to_thread(call_all, node, commands + [("FLUSHALL",)] * (not self._keep))

    def _process_to_silence(self) -> subprocess.Popen[bytes]:
        return self._dice.choice(self._cluster.primaries).process

    async def _keys(self) -> list[str]:
        return [key for node in self._cluster.primaries for key in call(node, "KEYS", "*")]

    async def stop(self) -> None:
        await super().stop()
        self._stack.close()


TOPOLOGIES = {"single": ChaosServer, "sentinel": ChaosSentinel, "cluster": ChaosCluster}
