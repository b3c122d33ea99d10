"""When a server's term ends, for `protect_locks`: histories of real servers, and replicas that lag."""

import asyncio
import contextlib
import re
import socket
import time

import pytest
import redis
import redis.asyncio
from support import fixtures
from support.clusters import call
from support.exclusion import assert_exclusive
from support.forms import Form, done
from support.protected import QUICK_SYNC, SlowLink, await_replicas, end_grace_period, replicated, suspended
from support.servers import HOST, running_server
from support.waiting import aeventually, eventually

from aioredlock_c import Lock, protect_locks, stats, sync
from aioredlock_c._keys import TERM_KEY, cluster_term_key
from aioredlock_c._session.term_key import term_command


def grants_at_once(server, replicas):
    """Return whether a new client gets a free lock at once, rather than the error of a grace period."""
    with redis.Redis(host=HOST, port=server.port) as client:
        protect_locks(client, replicas=replicas, grace=600)
        for _ in range(10):
            try:
                with sync.Lock(client, f"job-{time.monotonic_ns()}", blocking=False):
                    return True
            except redis.ResponseError as error:
                if "grace period" in str(error):
                    return False
                # A replica that is not scheduled for 500 ms misses the WAIT, which says nothing about the term.
                assert "too few replicas" in str(error)
    pytest.fail("the replicas do not acknowledge")


def replication_id(server):
    return server.admin().info("replication")["master_replid"]


@contextlib.contextmanager
def backup_of(server):
    """Request a snapshot, as `redis-cli --rdb` does."""
    with socket.create_connection((HOST, server.port)) as connection:
        connection.sendall(b"SYNC\r\n")
        eventually(lambda: server.admin().info("replication")["connected_slaves"])
        yield
    server.admin().client_kill_filter(_type="replica")


def follow(replica, primary):
    replica.admin().replicaof(primary.host, primary.port)
    eventually(lambda: call(replica, "ROLE")[2:4] == [primary.port, "connected"], 30)


# ---- with replicas ----


@pytest.mark.mutual_exclusion
def test_a_replica_that_returns_begins_a_term(server_kind):
    """Meanwhile it has let another primary grant locks."""
    with replicated(server_kind) as (current, replica), running_server(server_kind, *QUICK_SYNC) as former:
        assert grants_at_once(current, replicas=1)
        before = replication_id(current)
        follow(replica, former)
        follow(replica, current)
        await_replicas(current, 1)
        assert replication_id(current) == before
        assert_exclusive(not grants_at_once(current, replicas=1))


@pytest.mark.mutual_exclusion
def test_a_term_that_began_with_a_backup_ends_with_the_first_replica(any_server):
    kind = any_server.kind
    with running_server(kind, *QUICK_SYNC) as primary, running_server(kind, *QUICK_SYNC) as replica:
        with backup_of(primary):
            end_grace_period(primary)
        follow(replica, primary)
        await_replicas(primary, 1)
        assert_exclusive(not grants_at_once(primary, replicas=1))


@pytest.mark.mutual_exclusion
def test_a_client_without_replicas_does_not_hide_an_attachment(any_server):
    with replicated(any_server.kind) as (primary, _):
        primary.admin().client_kill_filter(_type="replica")
        await_replicas(primary, 1)
        assert grants_at_once(primary, replicas=0)
        assert_exclusive(not grants_at_once(primary, replicas=1))


# ---- without replicas ----


def test_a_backup_does_not_end_the_term(server_kind):
    with running_server(server_kind, *QUICK_SYNC) as server:
        end_grace_period(server)
        before = replication_id(server)
        with backup_of(server):
            assert replication_id(server) != before
        assert grants_at_once(server, replicas=0)


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("hidden_by_a_backup", [False, True])
def test_a_promotion_ends_the_term(server_kind, hidden_by_a_backup):
    """The server keeps its data, because it never reaches its primary. A backup erases the second replication ID."""
    with running_server(server_kind, *QUICK_SYNC) as server:
        end_grace_period(server)
        with socket.create_server((HOST, 0)) as silent:
            server.admin().replicaof(HOST, silent.getsockname()[1])
            server.admin().replicaof("NO", "ONE")
        if hidden_by_a_backup:
            with backup_of(server):
                assert server.admin().info("replication")["second_repl_offset"] == -1
        else:
            server.admin().config_resetstat()  # as if the role had changed without a visible command
        assert_exclusive(not grants_at_once(server, replicas=0))


@pytest.mark.mutual_exclusion
def test_a_restart_ends_the_term_even_with_the_same_replication_id(any_server):
    """A cluster's replica can be promoted with the ID and the term key that it loaded from its snapshot."""
    with running_server(any_server.kind) as former, running_server(any_server.kind) as promoted:
        end_grace_period(former)
        term = former.admin().get(TERM_KEY).replace(replication_id(former), replication_id(promoted))
        promoted.admin().set(TERM_KEY, term)
        assert_exclusive(not grants_at_once(promoted, replicas=0))


# ---- clusters ----


cluster = fixtures.cluster


def term_keys(node):
    return node.admin().keys("arl-term:v2:{*}")


@pytest.mark.slow
def test_one_attempt_begins_the_grace_period_of_every_primary(cluster):
    """Otherwise a MultiLock, or a job with at_least, would wait for one after the other."""
    for node in cluster.primaries:
        node.admin().flushall()
    with redis.RedisCluster(host=HOST, port=cluster.primaries[0].port) as client:
        protect_locks(client, replicas=0, grace=600)
        lock = sync.MultiLock(client, [f"job-{number}" for number in range(20)])
        with pytest.raises(redis.ResponseError, match="grace period"):
            lock.acquire(blocking=False)
        eventually(lambda: all(map(term_keys, cluster.primaries)))
        for node in cluster.primaries:
            end_grace_period(node, *term_keys(node))
        assert lock.acquire(blocking=False).release() is None


@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_scheduled_job_waits_for_the_grace_period_of_its_second_key(cluster):
    with redis.RedisCluster(host=HOST, port=cluster.primaries[0].port) as client:
        protect_locks(client, replicas=0, grace=1)
        owners = (
            [cluster.owner(client.keyslot(f"job{n}{end}")) for end in ("", ":arl-at-least")]
            for n in range(99)
        )
        number, (_, second) = next(each for each in enumerate(owners) if each[1][0] is not each[1][1])
        with sync.Lock(client, f"job{number}"):
            second.admin().flushall()
        job = sync.locked(client, f"job{number}", skip=True, blocking_timeout=30, at_least=600)(lambda: "ran")
        assert job() == "ran"
        assert_exclusive(job() is None)


def test_a_backup_does_not_end_the_term_of_a_cluster_node(cluster):
    node = cluster.primaries[1]  # has no replica
    key = next(
        key
        for key in map(cluster_term_key, range(100))
        if call(node, "CLUSTER KEYSLOT", key) in cluster.slots(node)
    )
    end_grace_period(node, key.decode())
    before = replication_id(node)
    with backup_of(node):
        assert replication_id(node) != before
    assert call(node, *term_command(key, 0)) > 600_000


def test_an_unprotected_cluster_client_is_warned(cluster, caplog):
    for node in cluster.primaries:
        node.admin().flushall()
    with redis.RedisCluster(host=HOST, port=cluster.primaries[0].port) as protected:
        protect_locks(protected, replicas=0, grace=600)
        with pytest.raises(redis.ResponseError, match="grace period"):
            sync.Lock(protected, "protected").acquire(blocking=False)
        eventually(lambda: all(map(term_keys, cluster.primaries)))
    with redis.RedisCluster(host=HOST, port=cluster.primaries[0].port) as client, sync.Lock(client, "job"):
        eventually(lambda: "locks are not protected" in caplog.text)


# ---- replicas that lag ----


@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_long_wait_succeeds_despite_slow_replicas(server_kind):
    async def main():
        async with redis.asyncio.Redis(port=primary.port, socket_timeout=0.6) as client:
            protect_locks(client, replicas=1, grace=4)
            async with Lock(client, "job", blocking_timeout=20) as lock:
                await aeventually(lambda: stats(client)["renewals"] >= 2, 10)
                eventually(lambda: stats(client)["standby_renewals"], 10)  # blocks the loop
                assert lock.is_locked()
            assert stats(client)["reconnects"] == 0

    with (
        running_server(server_kind, *QUICK_SYNC) as primary,
        running_server(server_kind, *QUICK_SYNC) as replica,
        SlowLink(primary) as line,
    ):
        follow(replica, line)
        await_replicas(primary, 1)
        end_grace_period(primary)
        line.delay = 0.7
        asyncio.run(main())


@pytest.mark.slow
def test_an_unresponsive_replica_does_not_count(any_server):
    """Otherwise the engine would treat the replica as slow, and delay releases behind a long WAIT."""
    with replicated(any_server.kind) as (primary, replica), suspended(replica):
        eventually(lambda: call(primary, *term_command(TERM_KEY, 1)) == -1, 10)
        assert primary.admin().info("replication")["connected_slaves"] == 1


# ---- a grace period that keeps restarting ----


@pytest.mark.parametrize("threaded", [False, True])
def test_a_replica_that_syncs_in_a_loop_is_reported(any_server, threaded, caplog):
    def warnings():
        return [each for each in caplog.records if "keeps restarting" in each.getMessage()]

    async def error_of(lock):
        with pytest.raises(redis.ResponseError) as raised:
            await done(lock.acquire(blocking=False))
        return str(raised.value)

    async def seconds_left(lock, accept):
        for _ in range(10_000):
            found = re.search(r"([\d.]+) s left", text := await error_of(lock))
            if found and accept(float(found[1])):
                return text
        pytest.fail(text)

    async def reconnect_replica(lock):
        def syncs():
            counts = primary.admin().info("stats")
            return counts["sync_full"] + counts["sync_partial_ok"]

        text = await seconds_left(lock, lambda seconds: seconds < 599.9)
        before = syncs()
        primary.admin().client_kill_filter(_type="replica")
        await aeventually(lambda: syncs() > before, 30)
        await_replicas(primary, 1)
        return text

    async def main(client):
        protect_locks(client, replicas=1, grace=600)
        primary.admin().delete(TERM_KEY)
        lock = form.Lock(client, "job")
        for _ in range(2):
            assert "keeps restarting" not in await reconnect_replica(lock)
        for _ in range(2):
            text = await reconnect_replica(lock)
            assert "keeps restarting" in text and "replica" in text
        await aeventually(warnings)
        assert [each.levelname for each in warnings()] == ["WARNING"]

    with replicated(any_server.kind) as (primary, _):
        form = Form(threaded, primary)
        form.run(main)
