"""A cluster of a test's own, whose shape the test changes, with an asyncio and a threaded client."""

import asyncio
import contextlib
import functools
import itertools
import time

import pytest
import redis
import redis.asyncio

from aioredlock_c import Lock, aclose, sync
from support.client_kinds import close
from support.clusters import OPTIONS, call, running_cluster
from support.servers import HOST, running_server
from support.waiting import HANG_TIMEOUT, aeventually, eventually

FIRST, ALSO_FIRST, SECOND = "{b}", "{f}", "{c}"  # hash tags from the middle of the first two shards


class Clients:
    """Creates a lock for each of `clients`: an asyncio and a threaded one."""

    def locks(self, tag, **options):
        options = {"blocking_timeout": HANG_TIMEOUT, "thread_local": False, **options}
        tasks, threads = self.clients
        return Lock(tasks, f"{tag}tasks", **options), sync.Lock(threads, f"{tag}threads", **options)

    async def lock_on(self, server, tag, **options):
        locks = self.locks(tag, **options)
        assert all(await both(locks, "acquire"))
        assert all(call(server, "EXISTS", lock.name) for lock in locks)
        await both(locks, "release")


class Site(Clients):
    """A cluster and its clients."""

    def __init__(self, cluster, stack):
        self.cluster, self._stack, self.clients = cluster, stack, []
        self.first, self.second, self.third = cluster.primaries
        self.forbids_channels = False

    async def connect(self, **options):
        self.clients = [
            each.RedisCluster(HOST, self.first.port, **options) for each in (redis.asyncio, redis)
        ]
        await self.clients[0].initialize()

    def forbid_channels(self):
        """Otherwise a node that loses its slots may end the subscriptions, which makes the sessions reconnect."""
        self.forbids_channels = True
        for server in self.cluster.servers:
            call(server, *"ACL SETUSER default resetchannels".split())

    def settle(self, *servers):
        def owners(server):
            return tuple(sorted((each[0], each[1], each[2][1]) for each in call(server, "CLUSTER SLOTS")))

        servers = servers or self.cluster.servers
        eventually(lambda: len(set(map(owners, servers))) == 1, HANG_TIMEOUT)
        eventually(lambda: all("state:ok" in call(each, "CLUSTER INFO") for each in servers), HANG_TIMEOUT)

    def add_node(self):
        options = "--cluster-node-timeout", "60000", "--cluster-allow-replica-migration", "no"
        node = self._stack.enter_context(running_server(self.first.kind, *OPTIONS, *options))
        for server in self.cluster.servers:
            call(node, "CLUSTER MEET", HOST, server.port)
        self.cluster.primaries.append(node)
        if self.forbids_channels:
            self.forbid_channels()
        for one, other in itertools.permutations(self.cluster.servers, 2):
            eventually(lambda: call(one, "CLUSTER MYID") in call(other, "CLUSTER NODES"), HANG_TIMEOUT)  # noqa: B023
        self.settle()
        return node

    def move(self, slots, source, target):
        self.cluster.move_all(list(slots), source, target)
        self.settle()

    def remove(self, node):
        """Do what `redis-cli --cluster del-node` does, which leaves the node running."""
        self.cluster.primaries.remove(node)
        for server in self.cluster.servers:
            with contextlib.suppress(redis.ResponseError):  # it has learned that from another node
                call(server, "CLUSTER FORGET", call(node, "CLUSTER MYID"))
        call(node, "CLUSTER RESET")

    def keep_one_shard(self):
        for node in self.second, self.third:
            slots = self.cluster.slots(node)
            self.remove(node)
            call(self.first, "CLUSTER ADDSLOTS", *slots)
        self.settle()
        self.list_replica()

    def list_replica(self):
        """Make CLUSTER SLOTS show the replica, which it does once the replica has reported receiving data."""
        call(self.first, "SET", FIRST, "data")
        port = str(self.cluster.replica.port)
        eventually(lambda: port in str(call(self.first, "CLUSTER SLOTS")), HANG_TIMEOUT)

    def fail_over(self):
        self.cluster.take_over(self.cluster.replica)
        self.settle()

    def replace_first(self):
        """Promote the replica of a primary that cannot take part."""
        call(self.cluster.replica, "CLUSTER FAILOVER", "TAKEOVER")
        self.settle(*self.cluster.servers[1:])

    def slot_queries(self):
        counts = [each.admin().info("commandstats") for each in self.cluster.servers]
        return sum(each.get("cmdstat_cluster|slots", {}).get("calls", 0) for each in counts)


def both(locks, method):
    of_task, of_thread = (getattr(lock, method) for lock in locks)
    return asyncio.gather(of_task(), asyncio.to_thread(of_thread))


@pytest.fixture
def site(any_server):
    if any_server.kind == "redis6":
        pytest.skip("a cluster of Redis 6 has no queues, and does not count subcommands")
    with running_cluster(any_server.kind) as cluster, contextlib.ExitStack() as stack:
        cluster.first_shard()
        # A node votes only for a replica that it knows, and the long timeout delays a second election for minutes.
        eventually(
            lambda: all("slave" in call(each, "CLUSTER NODES") for each in cluster.servers), HANG_TIMEOUT
        )
        cluster.tolerate_stalls()
        site = Site(cluster, stack)
        site.settle()
        yield site


def on_site(test):
    """Turn an `async def` test into a plain one that closes its clients."""

    async def main(site, **fixtures):
        try:
            await test(site, **fixtures)
        finally:
            await aclose(site.clients[0])
            for client in site.clients:
                await close(client)

    return functools.wraps(test)(lambda **fixtures: asyncio.run(main(**fixtures)))


async def renewed(locks):
    """Wait until the leases reach further than they do now."""
    ends = {lock: time.monotonic() + lock.remaining() + 1 for lock in locks}
    await aeventually(
        lambda: all(time.monotonic() + lock.remaining() > end for lock, end in ends.items()), HANG_TIMEOUT
    )
    assert all(lock.is_locked() for lock in locks)
