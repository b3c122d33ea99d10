"""Locks with several keys wait for the end of a slot migration, on every kind of server."""

import asyncio
import contextlib
import gc

import pytest
import redis
import redis.asyncio
from redis.crc import key_slot
from redis.exceptions import ClusterError
from support.clusters import call, running_cluster
from support.servers import HOST
from support.waiting import aeventually

from aioredlock_c import ReadWriteLock, Semaphore
from aioredlock_c._clients.errors import is_transient
from aioredlock_c._keys import READERS, related_key
from aioredlock_c._primitives.semaphore.board import Board, Demand


@pytest.fixture(scope="module")
def cluster(server_kind):
    with running_cluster(server_kind) as running:
        running.tolerate_stalls()
        yield running


@contextlib.asynccontextmanager
async def connected(cluster):
    async with redis.asyncio.RedisCluster(HOST, cluster.primaries[0].port) as client:
        yield client


@contextlib.contextmanager
def migrating(cluster, name, keys_moved=False):
    slot = key_slot(name.encode())
    target = next(each for each in cluster.primaries if each is not cluster.owner(slot))
    cluster.begin_move(slot, target)
    try:
        if keys_moved:
            cluster.move_keys(slot, target)
        yield
    finally:
        cluster.move_keys(slot, target)
        cluster.end_move(slot, target)


def test_a_writer_waits_after_removing_the_last_reader(run, cluster, key):
    """The script empties the set of readers, which then counts as migrated in the middle of that script."""
    source, readers = cluster.owner(key_slot(key.encode())), related_key(key, READERS, cluster=True)

    async def write(client):
        async with ReadWriteLock(client, key, blocking_timeout=60).write:
            pass

    async def main():
        call(source, "SADD", readers, "crashed")
        call(source, "SET", f"{readers}:crashed", "token")
        async with connected(cluster) as client:
            writer = asyncio.ensure_future(write(client))
            await aeventually(lambda: call(source, "EXISTS", key))
            with migrating(cluster, key):
                call(source, "DEL", f"{readers}:crashed")
                await aeventually(lambda: not call(source, "KEYS", readers), 30)
                # The next attempt shows that the writer has received the error and is still waiting.
                call(source, "CONFIG RESETSTAT")
                await aeventually(lambda: writer.done() or "errorstat_" in call(source, "INFO", "errorstats"))
            await writer

    run(main)


@pytest.mark.parametrize("keys_moved", [False, True])
def test_locked_finds_a_reader(run, cluster, key, keys_moved):
    async def main():
        async with connected(cluster) as client:
            lock = ReadWriteLock(client, key, lease=60)
            async with lock.read:
                with migrating(cluster, key, keys_moved):
                    assert await lock.read.locked() and not await lock.write.locked()
            with migrating(cluster, key):
                assert not await lock.read.locked()

    run(main)


def test_a_large_semaphore_works_without_its_board(run, cluster, key):
    name = f"{{{key}}}"

    async def main():
        async with connected(cluster) as client, connected(cluster) as other:
            semaphore = Semaphore(client, name, 9, lease=60)
            permits = [await semaphore.acquire() for _ in range(9)]
            with migrating(cluster, name):
                assert await semaphore.locked()
                waiter = asyncio.ensure_future(Semaphore(other, name, 9, blocking_timeout=60).acquire())
                for permit in permits:
                    await permit.release()
                await (await waiter).release()

    run(main)


def test_the_boards_warning_does_not_blame_the_acl(run, cluster, key, caplog):
    name = f"{{{key}}}"

    async def main():
        async with connected(cluster) as client:
            semaphore = Semaphore(client, name, 9, lease=60)
            async with semaphore:
                board = next(each for each in gc.get_objects() if is_board(each))
                with migrating(cluster, name), pytest.raises(ClusterError) as raised:
                    await board.update("process", {}, Demand(0, 0, 0))
                board.warn(raised.value)
        assert "migrating" in caplog.text and "ACL" not in caplog.text

    def is_board(value):
        return type(value) is Board and value.permits.name == name

    run(main)


@pytest.mark.parametrize(
    "text",
    [
        "Error running script (call to f_1): @user_script:5: Lua script attempted to access a non local key in a "
        "cluster node",
        "Script attempted to access a non local key in a cluster node script: 1, on @user_script:5.",
        "Attempted to access a non local key in a cluster node",
        "Unable to execute command 'del' in script because undeclared keys were accessed during rehashing of the slot",
    ],
)
def test_each_servers_error_is_transient(text):
    assert is_transient(redis.ResponseError(text))
