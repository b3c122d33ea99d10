"""A real primary with two replicas, monitored by three sentinels."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import redis

from aioredlock_c._transport.resp import packed
from support.servers import HOST, Server, start_server
from support.waiting import aeventually, eventually

NAME = "mymaster"
DOWN_AFTER = 1500  # ms until a server counts as failed; a busy machine can stall it for half a second
PATIENCE = 30.0  # seconds to wait for a failover; an election without a winner is repeated after 6 s

CONFIG = f"""
sentinel monitor {NAME} {HOST} %d 2
sentinel down-after-milliseconds {NAME} {DOWN_AFTER}
sentinel failover-timeout {NAME} 3000
"""
# A sentinel's reply to the subscription of a lock.
SUBSCRIBED = b"".join(
    b"*3\r\n$9\r\nsubscribe\r\n$%d\r\n%s\r\n:%d\r\n" % (len(channel), channel, number)
    for number, channel in enumerate((b"+promoted-slave", b"+switch-master"), 1)
)


@dataclass
class Watched:
    """The servers and the sentinels of one service name."""

    servers: list[Server]
    sentinels: list[Server]

    @property
    def addresses(self) -> list[tuple[str, int]]:
        return [(HOST, sentinel.port) for sentinel in self.sentinels]

    def master(self, sentinel: int = 0) -> Server:
        """Return the primary according to this sentinel."""
        admin: Any = self.sentinels[sentinel].admin()
        _, port = admin.sentinel_get_master_addr_by_name(NAME)
        return next(server for server in self.servers if server.port == int(port))

    def replicas(self) -> list[Server]:
        master = self.master()
        return [server for server in self.servers if server is not master]

    def failover(self) -> None:
        """Start a manual failover, and return without waiting for its end."""
        eventually(self.begin_failover, PATIENCE, "no failover")

    def begin_failover(self, sentinel: int = 0) -> bool:
        """Ask this sentinel to start a failover. Return False if it is not ready for one."""
        admin: Any = self.sentinels[sentinel].admin()
        try:
            return bool(admin.sentinel_failover(NAME))
        except redis.ResponseError:  # NOGOODSLAVE or INPROG, both transient
            time.sleep(0.05)
            return False

    def is_settled(self) -> bool:
        """Return whether the sentinels know each other and agree on a primary, which both replicas follow."""
        for sentinel in self.sentinels:
            admin: Any = sentinel.admin()
            state = admin.sentinel_master(NAME)
            if state["num-slaves"] < 2 or state["num-other-sentinels"] < 2 or state["flags"] != "master":
                return False
        master = self.master()
        for replica in self.replicas():  # the sentinels would take 10 s to reconfigure a former primary
            if replica.admin().info("replication").get("master_port") != master.port:
                replica.admin().replicaof(master.host, master.port)
        info = master.admin().info("replication")
        links = [info.get(f"slave{i}", {}).get("state") for i in range(2)]
        return links == ["online"] * 2 and all(self.master(i) is master for i in range(3))


@contextmanager
def watched_master(kind: str, *options: str) -> Iterator[Watched]:
    """Run all six processes during the block. `options` apply to the primary and the replicas."""
    started: list[Server] = []
    try:
        options = ("--repl-diskless-sync-delay", "0", *options)
        started += [start_server(kind, *options) for _ in range(3)]
        for replica in started[1:]:  # not by an option, so that a restarted server begins as a primary
            replica.admin().replicaof(HOST, started[0].port)
        started += [start_server(kind, "--sentinel", config=CONFIG % started[0].port) for _ in range(3)]
        watched = Watched(started[:3], started[3:])
        eventually(watched.is_settled, PATIENCE, "the sentinels do not find each other")
        yield watched
    finally:
        for server in started:
            server.stop()


@contextmanager
def running_sentinel(kind: str, config: str) -> Iterator[Server]:
    """Run one sentinel with this configuration during the block."""
    sentinel = start_server(kind, "--sentinel", config=config)
    try:
        yield sentinel
    finally:
        sentinel.stop()


async def subscribed_to(sentinel: Server, count: int = 1) -> None:
    """Wait until `count` clients listen to a sentinel. Their first PING shows that they have finished their queries."""
    clients = sentinel.admin().client_list
    await aeventually(
        lambda: sum(each["cmd"] == "ping" and each["sub"] == "2" for each in clients()) >= count, PATIENCE
    )


def announcement(channel: str, old: int, new: int) -> bytes:
    """Return what a sentinel sends on a channel when the primary moves from one port to another."""
    if channel == "+switch-master":
        return packed("message", channel, f"{NAME} {HOST} {old} {HOST} {new}")
    return packed("message", channel, f"slave {HOST}:{new} {HOST} {new} @ {NAME} {HOST} {old}")


class Switches:
    """Records the `+switch-master` messages of all sentinels, on background threads."""

    def __init__(self, watched: Watched) -> None:
        self.times: list[float] = []  # on the monotonic clock
        self._count = len(watched.sentinels)
        admins = [sentinel.admin() for sentinel in watched.sentinels]
        self._subscriptions = [admin.pubsub(ignore_subscribe_messages=True) for admin in admins]
        for each in self._subscriptions:
            each.subscribe(**{"+switch-master": lambda _: self.times.append(time.monotonic())})
        self._threads = [each.run_in_thread(0.01, daemon=True) for each in self._subscriptions]

    def all_know(self) -> bool:
        return len(self.times) >= self._count

    def __enter__(self) -> Switches:
        return self

    def __exit__(self, *_: object) -> None:
        for thread in self._threads:
            thread.stop()
            thread.join()
