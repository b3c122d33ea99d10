"""The servers of a run with Sentinel or a cluster. The primaries never change; `chaos.failover` tests that."""

from __future__ import annotations

import asyncio
import random
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import redis.asyncio
from redis.crc import key_slot
from support.clients import close_client
from support.clusters import call, call_all, running_cluster
from support.servers import HOST, Server, start_server

from chaos.server import ChaosServer, Route

T = TypeVar("T")

NEVER_MS = 86_400_000  # until an unresponsive server counts as failed


class ChaosSentinel(ChaosServer):
    """A primary and a sentinel. Each worker has its own service name, which leads to that worker's proxy."""

    async def start(self) -> None:
        await super().start()
        self._sentinel = start_server(self.kind, "--sentinel", config="")
        self._cleanup.callback(self._sentinel.stop)

    def route(self, proxies: dict[int, int]) -> Route:
        port = proxies[self.ports[0]]
        service = f"proxy-{port}"
        call(self._sentinel, "SENTINEL MONITOR", service, HOST, port, 2)  # it cannot reach this quorum
        call(self._sentinel, "SENTINEL SET", service, "down-after-milliseconds", NEVER_MS)
        return {"port": self._sentinel.port, "service": service}


class ChaosCluster(ChaosServer):
    """Three primaries. A worker's `address_remap` leads to its proxy for each node."""

    def __init__(self, kind: str, directory: Path, keep: bool) -> None:
        super().__init__(kind, directory, keep)
        self._rng = random.Random(0)
        self._migrating = asyncio.Lock()

    async def start(self) -> None:
        self._cluster = self._cleanup.enter_context(running_cluster(self.kind))
        for node in self._cluster.servers:
            call(node, "CONFIG SET", "cluster-node-timeout", NEVER_MS)
        self.ports = [node.port for node in self._cluster.servers]
        self._admin = redis.asyncio.RedisCluster(HOST, self.ports[0], decode_responses=True)
        self._cleanup.push_async_callback(close_client, self._admin)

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

    async def migrate(self, seconds: float) -> bool:
        """Move the slot of a random key to another primary. Return False if there is no key.

        For a third of `seconds` each, none, half and all of the slot's keys are on the target. Other faults may occur
        between these steps.
        """
        async with self._migrating:
            primaries = self._rng.sample(self._cluster.primaries, len(self._cluster.primaries))
            for source in primaries:
                if key := await self._step(call, source, "RANDOMKEY"):
                    break
            else:
                return False
            target = next(each for each in primaries if each is not source)
            slot = key_slot(key.encode())
            for step in self._cluster.begin_move, self._move_half, self._cluster.move_keys:
                await self._step(step, slot, target)
                await asyncio.sleep(seconds / 3)
            await self._step(self._cluster.end_move, slot, target)
            return True

    async def _step(self, function: Callable[..., T], *arguments: object) -> T:
        async with self._one_at_a_time:
            return await asyncio.to_thread(function, *arguments)

    def _move_half(self, slot: int, target: Server) -> None:
        source = self._cluster.owner(slot)
        if keys := call(source, "CLUSTER GETKEYSINSLOT", slot, 100)[::2]:
            call(source, "MIGRATE", HOST, target.port, "", 0, 10_000, "KEYS", *keys)

    def _process_to_silence(self) -> subprocess.Popen[bytes]:
        return self._rng.choice(self._cluster.primaries).process

    async def _keys(self) -> list[str]:
        return [key for node in self._cluster.primaries for key in call(node, "KEYS", "*")]


TOPOLOGIES = {"single": ChaosServer, "sentinel": ChaosSentinel, "cluster": ChaosCluster}
