"""The recipes of docs/reference/command-line.md, and the clients that `Holders` accepts."""

import asyncio
import contextlib
import types
import uuid

import pytest
import redis
import redis.asyncio
from support import fixtures, pages
from support.clients import client_of, close_client
from support.servers import HOST
from support.waiting import aeventually

from aioredlock_c import Lock, LockLostError, ReadWriteLock, Redisson, Semaphore, locked, stats, sync
from aioredlock_c.holders import Holders

cluster, own_server = fixtures.cluster, fixtures.own_server
recipe = pages.imported("administration.py", "unix:///no-server")  # its functions take a URL or a client

LEASE = 600  # seconds; no renewal can reveal a loss during a test


# ---- the recipes ----


def test_a_release_notifies_the_holder_and_the_waiter(run, any_server, key):
    async def main(client):
        lost = asyncio.Event()
        holder = Lock(client, key, lease=LEASE, on_lost=lambda *_: lost.set())
        await holder.acquire()
        async with client_of(any_server) as other:
            waiter = Lock(other, key, lease=LEASE)
            waiting = asyncio.create_task(waiter.acquire())
            await aeventually(lambda: stats(other)["queued_now"], 60)
            assert await recipe.force_release(any_server.url, key) == 1
            await lost.wait()
            assert await waiting
            await waiter.release()
        assert await recipe.force_release(any_server.url, key) == 0

    run(main, any_server)


def test_a_release_from_synchronous_code(any_server, key):
    with redis.Redis.from_url(any_server.url) as client:
        with pytest.raises(LockLostError), sync.Lock(client, key, lease=LEASE):
            assert asyncio.run(recipe.force_release(any_server.url, key)) == 1


@pytest.mark.parametrize("side", ["read", "write"])
def test_every_lock_of_the_name_is_released(run, any_server, key, side):
    async def main(client):
        semaphore = Semaphore(client, key, 3, lease=LEASE)
        read_write = ReadWriteLock(client, key, lease=LEASE)
        held = [Redisson(client, key, ex=LEASE), semaphore, semaphore, getattr(read_write, side)]
        with pytest.raises(LockLostError):
            async with contextlib.AsyncExitStack() as stack:
                for lock in held:
                    await stack.enter_async_context(lock)
                assert await recipe.force_release(any_server.url, key) == len(held)
                async with client_of(any_server) as other:
                    async with ReadWriteLock(other, key, blocking_timeout=30).write:
                        assert await recipe.permits_in_use(other, key, 3) == 0

    run(main, any_server)


def test_a_waiting_writer_enters_after_the_release(run, any_server, key):
    async def main(client):
        async def write():
            async with client_of(any_server) as other, ReadWriteLock(other, key, lease=LEASE).write:
                return "written"

        with pytest.raises(LockLostError):
            async with ReadWriteLock(client, key, lease=LEASE).read:
                writer = asyncio.create_task(write())
                await aeventually(lambda: any_server.admin().exists(key), 60)
                assert await recipe.force_release(any_server.url, key)
                assert await writer == "written"

    run(main, any_server)


def test_a_user_with_access_to_one_key_can_release_it(run, own_server):
    own_server.admin().execute_command("ACL SETUSER admin on >secret ~lock:job allchannels +@all")

    async def main(client):
        with pytest.raises(LockLostError):
            async with Lock(client, "lock:job", lease=LEASE):
                url = own_server.url.replace("//", "//admin:secret@")
                assert await recipe.force_release(url, "lock:job") == 1

    run(main, own_server)


@pytest.mark.parametrize(("token", "released"), [("job-7", 0), (str(uuid.UUID(int=7, version=4)), 1)])
def test_a_user_token_is_left_alone_unless_it_is_a_uuid(run, any_server, key, token, released):
    async def main(client):
        lock = Lock(client, key, timeout=LEASE)
        await lock.acquire(token=token)
        assert await recipe.force_release(any_server.url, key) == released
        assert await client.delete(key) == 1 - released

    run(main, any_server)


@pytest.mark.parametrize("limit", [2, 20])
def test_permits_in_use(run, any_server, key, limit):
    async def main(client):
        async def count():
            return await recipe.permits_in_use(client, key, limit)

        decorate = locked(client, key, limit=limit)
        assert [await each() for each in (count, decorate(count), decorate(decorate(count)))] == [0, 1, 2]

    run(main, any_server)


def test_only_holders_has_the_ttl_of_readers_and_permits(run, any_server, key):
    async def main(client):
        for lock in ReadWriteLock(client, key, lease=LEASE).read, Semaphore(client, key, 2, lease=LEASE):
            async with lock:
                assert await client.pttl(key) == -2
                assert [held.left > 1000 async for held in Holders(client).of(key)] == [True]

    run(main, any_server)


@pytest.mark.slow
def test_the_recipes_on_a_cluster(cluster):
    port = cluster.primaries[0].port

    async def main():
        async with redis.asyncio.RedisCluster(host=HOST, port=port) as client:
            semaphore = Semaphore(client, "lock:api", 5, lease=LEASE)
            permits = [await semaphore.acquire() for _ in range(4)]
            assert await recipe.permits_in_use(client, "lock:api", 5) == 4
            assert await client.pttl(permits[0].name) > 0
            assert await recipe.force_release(f"redis://{HOST}:{port}", "lock:api") == 4
            assert await recipe.permits_in_use(client, "lock:api", 5) == 0

    asyncio.run(main())


# ---- clients ----


async def names(client, key):
    return [held.name async for held in Holders(client).of(key)]


@pytest.mark.parametrize("library", ["redis", "valkey"])
def test_clients_that_cannot_work_are_refused(any_server, library):
    blocking, aio = (pytest.importorskip(name) for name in (library, f"{library}.asyncio"))
    with getattr(blocking, library.title())(port=any_server.port) as client:
        with pytest.raises(TypeError, match=r"^client must .* no synchronous form: .*asyncio\.run"):
            Holders(client)
    with pytest.raises(TypeError, match="^client must .*Cluster, because .* any node"):
        Holders(getattr(aio, f"{library.title()}Cluster")(host=HOST, port=any_server.port))
    with pytest.raises(TypeError, match="^client must .* not a URL"):
        Holders(any_server.url)


def test_bad_arguments_are_named(run, any_server, key):
    async def main(client):
        for bad, fix in (b"k", "decode"), (5, "as text"), (None, "as text"):
            with pytest.raises(TypeError, match=f"^key must be a str, not {type(bad).__name__}: .*{fix}"):
                await names(client, bad)
        with pytest.raises(TypeError, match=r"^held must be a Held, not str: .*of\(name\)"):
            await Holders(client).release(key)
        async with Lock(client, key, lease=LEASE):  # an object with the same attributes has always worked
            assert not await Holders(client).release(types.SimpleNamespace(name=key, value=b"another"))

    with pytest.raises(TypeError, match="^client must .* not None"):
        Holders(None)
    run(main, any_server)


def test_a_valkey_client_is_refused_outside_a_cluster(any_server):
    async def main():
        client = pytest.importorskip("valkey.asyncio").Valkey(port=any_server.port)
        with pytest.raises(TypeError, match="^client must .* also works with a Valkey server"):
            await names(client, "k")
        await close_client(client)

    asyncio.run(main())


@pytest.mark.slow
def test_a_valkey_client_of_a_cluster_node_still_works(cluster, key):
    port = cluster.primaries[0].port

    async def main():
        node = pytest.importorskip("valkey.asyncio").Valkey(port=port)
        assert await names(node, key) == [key]
        await close_client(node)

    with redis.RedisCluster(host=HOST, port=port) as client, sync.Lock(client, key):
        asyncio.run(main())
        with pytest.raises(TypeError, match="no synchronous form"):
            Holders(client)


def test_a_wrapper_that_gets_its_client_later_still_works(run, any_server, key):
    class Lazy:
        client = None

        def __getattr__(self, name):
            if self.client is None:
                raise RuntimeError("the application has not started")
            return getattr(self.client, name)

    holders = Holders(wrapper := Lazy())

    async def main(client):
        wrapper.client = client
        async with Lock(client, key):
            assert [held.name async for held in holders.of(key)] == [key]

    run(main, any_server)
