"""`aioredlock_c.sync.Lock` on a cluster: each lock uses the node that serves its key."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis
import valkey
from support import fixtures
from support.clusters import Cluster, call
from support.exclusion import assert_exclusive
from support.protected import end_grace_period
from support.servers import HOST
from support.waiting import eventually

from aioredlock_c import LockLostError
from aioredlock_c.__main__ import main as command
from aioredlock_c.sync import Lock, protect_locks

cluster = fixtures.cluster


@pytest.mark.parametrize("kind", [redis.RedisCluster, valkey.ValkeyCluster])
def test_threads_exclude_each_other_on_all_nodes(cluster: Cluster, kind: Any) -> None:
    client, count = kind(host=HOST, port=cluster.primaries[0].port), [0] * 5

    def work(number: int) -> None:
        with Lock(client, f"key-{number % 5}") as lock:
            now = count[number % 5]
            assert lock.owned()
            count[number % 5] = now + 1

    with ThreadPoolExecutor(20) as pool:
        list(pool.map(work, range(200)))
    assert count == [40] * 5


def test_who_and_release_work_through_any_node(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    client: Any = redis.RedisCluster(host=HOST, port=cluster.primaries[0].port)
    with pytest.raises(LockLostError, match="taken away"), Lock(client, "taken away"), Lock(client, "other"):
        for server in cluster.primaries:
            assert command(["who", "taken away", "--url", server.url]) == 0
            assert command(["who", "other", "--url", server.url]) == 0
            capsys.readouterr()
            assert command(["who", "--url", server.url]) == 0
            lines = capsys.readouterr().out.splitlines()
            assert {line.split("  ")[0] for line in lines} == {"taken away", "other"}
        assert cluster.owner(client.keyslot("taken away")) is not cluster.primaries[1]
        assert command(["release", "taken away", "--force", "--url", cluster.primaries[1].url]) == 0
        assert not client.exists("taken away") and client.exists("other")


@pytest.mark.wall_clock
def test_held_locks_survive_a_slot_migration_and_a_failover(cluster: Cluster) -> None:
    client: Any = redis.RedisCluster(host=HOST, port=cluster.primaries[0].port)
    primary, replica = cluster.first_shard()
    name = next(f"{i}" for i in range(1000) if cluster.owner(client.keyslot(f"{i}")) is primary)
    other = next(
        f"{i}" for i in range(1000) if cluster.owner(client.keyslot(f"{i}")) is primary and f"{i}" != name
    )
    with (
        Lock(client, name, timeout=3, renew=True) as lock,
        Lock(client, other, timeout=3, renew=True) as second,
    ):
        cluster.move(client.keyslot(other), cluster.primaries[1])
        cluster.take_over(replica)
        eventually(lambda: call(replica, "PTTL", name) > 2500, 10)
        eventually(lambda: cluster.primaries[1].admin().pttl(other) > 2500, 10)
        lock.ensure_held()
        second.ensure_held()
    assert not replica.admin().exists(name) and not cluster.primaries[1].admin().exists(other)


@pytest.mark.wall_clock
def test_protection_applies_to_each_node(cluster: Cluster) -> None:
    primary, replica = cluster.first_shard()
    client: Any = redis.RedisCluster(host=HOST, port=primary.port)
    protect_locks(client, replicas=0, grace=600)
    for node in *cluster.primaries[1:], primary:
        slots = cluster.slots(node)
        name, other, *_ = (f"p{i}" for i in range(100) if client.keyslot(f"p{i}") in slots)
        with pytest.raises(redis.ResponseError, match="grace period"):
            assert_exclusive(not Lock(client, name).acquire(blocking=False))
        (term_key,) = node.admin().keys("arl-term:*}")
    end_grace_period(primary, term_key)
    with Lock(client, name, timeout=600) as lock:
        cluster.take_over(replica)
        lock.extend(1)
        with pytest.raises(redis.ResponseError, match="grace period"):
            assert_exclusive(not Lock(client, other).acquire(blocking=False))
