"""Locks behind a proxy that presents three real shards under one address."""

import asyncio
import contextlib
import importlib
import itertools
import json
import logging
import time
from unittest import mock

import pytest
import redis
from redis.crc import key_slot
from support.clusters import call, running_cluster
from support.exclusion import assert_exclusive, assert_waits
from support.forms import done
from support.programs import start
from support.serverless import Serverless
from support.servers import HOST, found_binaries
from support.waiting import aeventually, eventually

import aioredlock_c
import aioredlock_c.sync
from aioredlock_c import Lock, Redisson, protect_locks
from aioredlock_c.__main__ import main as command_line
from aioredlock_c._keys import SAMPLE_CHANNELS
from aioredlock_c._primitives.read_write import holds as read_write_holds
from aioredlock_c._session.probe import can_queue
from aioredlock_c._transport.base import Route
from aioredlock_c._transport.cluster import NodeRoute
from aioredlock_c._transport.resp import Link

VARIANTS = {
    "one range": {},
    "three ranges": {"ranges": 3},
    "one-slot scripts": {"one_slot_scripts": True, "unknown": {"WAIT"}},
    "no sharded pub/sub": {"unknown": {"SSUBSCRIBE", "SPUBLISH"}},
    "no pub/sub": {"unknown": {"SSUBSCRIBE", "SPUBLISH", "SUBSCRIBE", "PUBLISH", "PUBSUB"}},
}
CLUSTER_CLIENTS = [
    "redis.asyncio.RedisCluster",
    "valkey.asyncio.ValkeyCluster",
    "redis.RedisCluster",
    "valkey.ValkeyCluster",
]
PLAIN_CLIENTS = ["redis.asyncio.Redis", "redis.Redis"]
_numbers = itertools.count()


@pytest.fixture(scope="module")
def cluster():
    kinds = [kind for kind in found_binaries() if kind != "redis6"]
    if not kinds:
        pytest.skip("Redis 6 has no sharded pub/sub")
    with running_cluster(kinds[0]) as cluster:
        cluster.tolerate_stalls()
        cluster.first_shard()  # its replication ID changes when the replica attaches
        yield cluster


@pytest.fixture
def proxy(request, cluster):
    with Serverless(cluster, **VARIANTS[getattr(request, "param", "one range")]) as proxy:
        yield proxy


@pytest.fixture
def names(cluster):
    """An unused name for each shard. Their hash tags let a plain client use derived keys."""
    candidates = (f"{{job-{number}}}" for number in _numbers)
    shards = map(cluster.slots, cluster.primaries)
    return [next(name for name in candidates if key_slot(name.encode()) in slots) for slots in shards]


@pytest.fixture
def channels_on_first_shard(cluster, monkeypatch):
    """Make certain what otherwise happens by chance: a probe with a lock of the first shard succeeds."""
    slots, numbers = cluster.slots(cluster.primaries[0]), itertools.count(2, 2)

    def choose(route):
        return next(number for number in numbers if key_slot(b"arl:%016x" % number) in slots)

    monkeypatch.setattr(NodeRoute, "choose_channel", choose)


@contextlib.asynccontextmanager
async def connected(port, kind=CLUSTER_CLIENTS[0]):
    module, _, name = kind.rpartition(".")
    client = getattr(importlib.import_module(module), name)(host=HOST, port=port)
    try:
        yield client
    finally:
        if "asyncio" in kind:
            await aioredlock_c.aclose(client)
        await done(getattr(client, "aclose", client.close)())


def logged(caplog):
    """Return the level and first clause of our log records. Concurrent connection attempts may repeat one."""
    ours = [each for each in caplog.records if each.name == "aioredlock_c"]
    return {(each.levelname, each.message.partition(",")[0]) for each in ours}


async def start_waiting(lock, client):
    """Return the task of an acquisition that has joined the queue or begun to poll."""
    polled = aioredlock_c.stats(client)["polled"]
    task = asyncio.create_task(lock.acquire())
    await aeventually(lambda: (now := aioredlock_c.stats(client))["queued_now"] or now["polled"] > polled)
    return task


async def hand_off(port, kind, names):
    """Pass each lock from one client to another. Return whether the waiter was queued, for each."""
    queued = []
    async with connected(port, kind) as first, connected(port, kind) as second:
        for name in names:
            holder, waiter = Lock(first, name), Lock(second, name)
            assert await holder.acquire(blocking_timeout=10)
            task = await start_waiting(waiter, second)
            queued.append(bool(aioredlock_c.stats(second)["queued_now"]))
            assert_waits(task, holder)
            await holder.release()
            assert await task
            await waiter.release()
    return queued


# ---- waiting ----


@pytest.mark.slow
@pytest.mark.parametrize("proxy", VARIANTS, indirect=True)
@pytest.mark.parametrize("kind", [CLUSTER_CLIENTS[0], PLAIN_CLIENTS[0]])
@pytest.mark.usefixtures("channels_on_first_shard")
def test_waiters_poll_instead_of_joining_a_queue_that_would_skip_them(proxy, kind, names, caplog):
    caplog.set_level(logging.INFO, "aioredlock_c")
    assert asyncio.run(hand_off(proxy.port, kind, names)) == [False] * 3
    assert logged(caplog) == {("INFO", "no queue on the server")}


@pytest.mark.slow
def test_a_proxy_that_disconnects_on_sharded_pub_sub(cluster, names):
    with Serverless(cluster, fatal={"SSUBSCRIBE", "SPUBLISH"}) as proxy:
        assert asyncio.run(hand_off(proxy.port, CLUSTER_CLIENTS[0], names[:1])) == [False]


@pytest.mark.parametrize("proxy", ["one-slot scripts"], indirect=True)
def test_a_first_lock_that_cannot_have_a_queue_does_not_enable_it_for_others(proxy, names):
    assert asyncio.run(hand_off(proxy.port, CLUSTER_CLIENTS[0], ["no}tag", *names])) == [False] * 4


def test_a_real_cluster_keeps_its_queue_although_the_slot_map_is_outdated(cluster, names):
    source, target = cluster.primaries[:2]
    slots = cluster.slots(source) - {key_slot(names[0].encode())}
    moved = next(slot for each in SAMPLE_CHANNELS if (slot := key_slot(each.encode())) in slots)

    async def main():
        async with connected(source.port) as first, connected(source.port) as second:
            await second.initialize()
            cluster.move(moved, target)
            async with Lock(first, names[0]):
                waiter = Lock(second, names[0])
                task = await start_waiting(waiter, second)
                assert aioredlock_c.stats(second)["queued_now"] == 1
            assert await task
            await waiter.release()

    asyncio.run(main())


def test_a_node_without_free_connections_is_not_taken_for_a_proxy():
    class ClusterRoute(Route):
        is_cluster = True

    async def main():
        reader = asyncio.StreamReader()
        reader.feed_data(b"-ERR max number of clients reached\r\n")
        reader.feed_eof()
        link = Link(mock.Mock(), mock.Mock(), reader, mock.Mock())
        with pytest.raises(redis.RedisError, match="max number of clients"):
            await can_queue(link, ClusterRoute(), "job", queue=True)

    asyncio.run(main())


CONTENDER = """
import sys, time, redis
from aioredlock_c.sync import Lock
port, kind, *names = sys.argv[1:]
with getattr(redis, kind)(host="127.0.0.1", port=int(port)) as client:
    print(flush=True)
    sys.stdin.readline()
    for name in names * 2:
        with Lock(client, name):
            count = int(client.get(name + ":count") or 0)
            time.sleep(0.005)
            client.set(name + ":count", count + 1)
"""


@pytest.mark.slow
@pytest.mark.mutual_exclusion
def test_processes_with_different_clients_exclude_each_other(proxy, names):
    programs = [
        start(CONTENDER, proxy.port, kind, *names) for kind in ("RedisCluster", "RedisCluster", "Redis")
    ]
    for program in programs:
        program.stdout.readline()
    for program in programs:
        print(file=program.stdin, flush=True)
    assert [(program.communicate(timeout=60)[1], program.returncode) for program in programs] == [("", 0)] * 3
    with redis.Redis(port=proxy.port) as client:
        assert_exclusive([client.get(f"{name}:count") for name in names] == [b"6"] * 3)


# ---- the kinds of lock ----


@pytest.mark.parametrize(
    ("kind", "proxy"),
    list(
        zip(
            CLUSTER_CLIENTS + PLAIN_CLIENTS,
            ["three ranges", "one-slot scripts", "one range"] * 2,
            strict=True,
        )
    ),
    indirect=["proxy"],
)
def test_each_kind_of_lock_on_each_shard(proxy, kind, names, caplog, monkeypatch):
    monkeypatch.setattr(read_write_holds, "CLEANUP_TIMEOUT", 30)  # for a busy machine
    api = aioredlock_c if "asyncio" in kind else aioredlock_c.sync
    if kind in CLUSTER_CLIENTS:
        names = [name.strip("{}") for name in names]

    async def check(holder, rival, fences=False):
        assert await done(holder.acquire())
        assert_exclusive(not await done(rival.acquire(blocking=False)))
        token = await done(holder.fence()) if fences else None
        await done(holder.release())
        assert await done(rival.acquire(blocking=False))
        assert not fences or await done(rival.fence()) > token
        await done(rival.release())

    async def main():
        async with connected(proxy.port, kind) as first, connected(proxy.port, kind) as second:
            await check(api.MultiLock(first, names), api.Lock(second, names[1]))
            for name in names:
                await check(api.Lock(first, name), api.Lock(second, name, timeout=60), fences=True)
                await check(api.Lock(first, name, timeout=60), api.RLock(second, name))
                await check(api.ReadWriteLock(first, name).read, api.ReadWriteLock(second, name).write)

    asyncio.run(main())
    assert not logged(caplog)


@pytest.mark.parametrize("proxy", ["one range", "one-slot scripts"], indirect=True)
@pytest.mark.parametrize("limit", [2, 10])
@pytest.mark.usefixtures("channels_on_first_shard")
def test_a_semaphore_passes_a_permit_to_another_client(proxy, limit, names, caplog):
    name = names[1].strip("{}")

    async def hold(semaphore, inside, leave):
        async with semaphore:
            inside.append(leave)
            await leave.wait()
            inside.remove(leave)

    async def main():
        async with connected(proxy.port) as first, connected(proxy.port) as second:
            ours, theirs = (aioredlock_c.Semaphore(client, name, limit) for client in (first, second))
            inside, events = [], [asyncio.Event() for _ in range(limit + 1)]
            tasks = [asyncio.create_task(hold(ours, inside, leave)) for leave in events[:-1]]
            await aeventually(lambda: len(inside) == limit, 30)
            tasks.append(asyncio.create_task(hold(theirs, inside, events[-1])))
            await aeventually(lambda: aioredlock_c.stats(second)["polled"], 30)
            assert_exclusive(len(inside) == limit)
            events[0].set()
            await aeventually(lambda: events[-1] in inside, 30)
            for leave in events:
                leave.set()
            await asyncio.gather(*tasks)

    asyncio.run(main())
    assert not logged(caplog)


# ---- leases ----


@pytest.mark.wall_clock
@pytest.mark.slow
def test_leases_are_renewed_on_shards_that_lack_the_script_and_while_the_loop_is_blocked(
    cluster, proxy, names
):
    lease = 2
    # Only two for each shard, because the proxy runs in this process and forwards one command at a time.
    keys = [f"{name}-{number}" for name in names for number in range(2)]

    def renewed_from_now(locks):
        """Return a predicate: each lock was renewed by a command that was sent after this call."""
        end = time.monotonic() + lease
        return lambda: all(time.monotonic() + lock.remaining() > end for lock in locks)

    async def main():
        async with connected(proxy.port) as client:
            locks = [Redisson(client, key=key, ex=lease) for key in keys]
            assert all(await asyncio.gather(*(lock.acquire() for lock in locks)))
            await aeventually(renewed_from_now(locks))
            for server in cluster.primaries:
                call(server, "SCRIPT FLUSH")
            await aeventually(renewed_from_now(locks))
            eventually(renewed_from_now(locks))  # blocks the loop
            assert aioredlock_c.stats(client)["standby_renewals"] >= len(locks)
            await asyncio.gather(*(lock.release() for lock in locks))
            assert not any([await client.exists(f"redisson:{key}") for key in keys])

    asyncio.run(main())


@pytest.mark.parametrize("kind", [CLUSTER_CLIENTS[0], PLAIN_CLIENTS[0]])
def test_a_holder_and_a_waiter_survive_a_migration_behind_the_proxy(cluster, proxy, kind, names):
    name, target = names[0], cluster.primaries[1]
    slot = key_slot(name.encode())

    async def main():
        async with connected(proxy.port, kind) as first, connected(proxy.port, kind) as second:
            waiter = Lock(second, name)
            async with Lock(first, name, timeout=60) as holder:
                task = await start_waiting(waiter, second)
                for step in cluster.begin_move, cluster.move_keys, cluster.end_move:
                    step(slot, target)
                    assert await holder.extend(60)
                    assert_waits(task, holder)
                assert target.admin().pttl(name) > 180_000
            assert await task
            await waiter.release()

    asyncio.run(main())


# ---- protect_locks ----


@pytest.mark.parametrize("kind", CLUSTER_CLIENTS[::2] + PLAIN_CLIENTS)
def test_protect_locks_refuses_several_shards(proxy, kind, names):
    """One term key cannot reveal that another shard has restarted or failed over."""
    api = aioredlock_c if "asyncio" in kind else aioredlock_c.sync

    async def main():
        async with connected(proxy.port, kind) as client:
            protect_locks(client, replicas=0, grace=0.5)
            with pytest.raises(redis.ResponseError, match=r"protect_locks\(\) .* at least 3 shards"):
                await done(api.Lock(client, names[0]).acquire(blocking_timeout=5))
            assert not await done(client.exists(names[0]))

    asyncio.run(main())


def test_an_acl_that_hides_the_other_shards_is_an_error(cluster, proxy, names):
    for server in cluster.primaries:
        call(server, "ACL SETUSER", "narrow", "on", ">secret", "+@all", "&*", "~{job-*", "~arl-term")

    async def main():
        async with redis.asyncio.Redis(port=proxy.port, username="narrow", password="secret") as client:
            protect_locks(client, replicas=0, grace=0.5)
            with pytest.raises(redis.ResponseError, match=r"needs the keys ~arl-term\*"):
                await Lock(client, names[0]).acquire(blocking_timeout=5)

    asyncio.run(main())


def test_shards_that_are_down_are_not_overlooked(cluster, proxy, names):
    survivor = cluster.owner(key_slot(b"arl-term"))
    proxy.unreachable = {server.port for server in cluster.primaries if server is not survivor}

    async def main():
        async with connected(proxy.port, PLAIN_CLIENTS[0]) as client:
            protect_locks(client, replicas=0, grace=0.5)
            with pytest.raises(redis.ResponseError, match=r"no upstream host.*protect_locks\(\)"):
                await Lock(client, names[cluster.primaries.index(survivor)]).acquire(blocking_timeout=5)

    asyncio.run(main())


# ---- the command line ----


@pytest.mark.slow
@pytest.mark.parametrize("proxy", ["three ranges"], indirect=True)
def test_who_and_release(proxy, names, capsys):
    def run(*arguments):
        return command_line([*arguments, "--url", proxy.url]), capsys.readouterr().out

    async def main():
        async with connected(proxy.port) as client:
            locks = [Lock(client, name, timeout=60) for name in names]
            for lock in locks:
                assert await lock.acquire()
            status, listing = await asyncio.to_thread(run, "who")
            assert (status, [listing.count(name) for name in names]) == (0, [1, 1, 1])
            for lock in locks:
                assert lock.uuid() in (await asyncio.to_thread(run, "who", lock.name))[1]
                assert (await asyncio.to_thread(run, "release", lock.name, "--force"))[0] == 0
                with pytest.raises(aioredlock_c.LockError):
                    await lock.release()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("proxy", "reason"),
    [("one range", "cannot notify"), ("three ranges", "cannot notify"), ("no pub/sub", "unknown command")],
    indirect=["proxy"],
)
def test_check_agrees_with_the_locks(proxy, reason, capsys):
    assert command_line(["check", "--json", "--url", proxy.url]) == 0
    findings = {each["check"]: each for each in json.loads(capsys.readouterr().out)}
    statuses = [findings[check]["status"] for check in ("permissions", "fencing", "queue", "protection")]
    assert statuses == ["ok", "ok", "warning", "warning"]
    assert reason in findings["queue"]["message"]
    assert "3 shards" in findings["protection"]["message"]


def test_check_reports_an_acl_that_hides_the_other_shards(cluster, proxy, capsys):
    for server in cluster.primaries:
        keys = "~arl-check:*", "~{arl-check:*", "~arl-term:v2:*"
        call(server, "ACL SETUSER", "checker", "on", ">secret", "+@all", "&*", *keys)
    command_line(["check", "--json", "--url", proxy.url.replace("//", "//checker:secret@")])
    findings = {each["check"]: each for each in json.loads(capsys.readouterr().out)}
    assert (findings["protection"]["status"], findings["protection"]["remedy"]) == (
        "warning",
        "allow ~arl-term*",
    )
