"""Locks prove once that a customized pool reaches the same data as the lock connection."""

import asyncio
import collections
import contextlib
import contextvars
import gc
import importlib
import weakref

import pytest
import redis
from support import fixtures
from support.client_kinds import Kind, close, kinds, resolved, running_endpoints
from support.clusters import call
from support.monitor import Monitor
from support.programs import run_clean
from support.reconnecting import disconnect
from support.servers import HOST, running_server
from support.waiting import aeventually
from transport.test_prefixes import prefixing
from transport.test_side_effects import changed, snapshot

import aioredlock_c.sync
from aioredlock_c._session import proof

each_kind = pytest.mark.parametrize("kind", kinds("tcp"), ids=str)
both_forms = pytest.mark.parametrize("kind", [Kind("redis.asyncio", "tcp"), Kind("redis", "tcp")], ids=str)
each_way = pytest.mark.parametrize("way", ["subclass", "instance", "class"])
OTHER_DATA = r"reach other data.*plain ConnectionPool"


@pytest.fixture(scope="module")
def at(any_server, tmp_path_factory):
    with running_endpoints(any_server.kind, tmp_path_factory.mktemp("tls")) as endpoints:
        yield endpoints


cluster = fixtures.cluster


def adjusting(base, adjust=lambda connection: None):
    """Derive a pool that passes each new connection to a function."""

    class Adjusting(base):
        def make_connection(self):
            adjust(connection := super().make_connection())
            return connection

    return Adjusting


def use_database(number):
    return lambda connection: setattr(connection, "db", number)


def client_with(kind, server, adjust, way="subclass", monkeypatch=None, base="ConnectionPool", **options):
    base = getattr(importlib.import_module(kind.module), base)
    pool = (adjusting(base, adjust) if way == "subclass" else base)(host=HOST, port=server.port, **options)
    if way != "subclass":
        owner = pool if way == "instance" else base
        original = owner.make_connection

        def make_connection(*self):
            adjust(connection := original(*self))
            return connection

        monkeypatch.setattr(owner, "make_connection", make_connection)
    return kind.client_class(connection_pool=pool)


def proofs(monitor):
    return [command for command in monitor.commands() if command.words[2:3] == ("proof",)]


@pytest.mark.parametrize("kind", kinds(), ids=str)
def test_a_stock_client_sends_no_extra_command(run, at, kind, key):
    async def main():
        async with kind.opened(at) as client:
            await kind.lock_once(client, key)

    with kind.admin(at) as admin:
        admin.config_resetstat()
        run(main)
        assert admin.info("commandstats")["cmdstat_set"]["calls"] == 1


@each_kind
@each_way
def test_another_database_or_server_is_refused(run, any_server, other_server, kind, way, key, monkeypatch):
    changes = {}

    def adjust(connection):
        for name, value in changes.items():
            setattr(connection, name, value)

    async def main():
        client = client_with(kind, any_server, adjust, way, monkeypatch)
        for change in {"db": 3}, {"db": 0, "port": other_server.port}:
            changes.update(change)
            for _ in range(2):
                with pytest.raises(TypeError, match=OTHER_DATA):
                    await kind.lock_once(client, key)
            assert not any_server.admin().exists(key)
            await resolved(client.connection_pool.disconnect())
            client.connection_pool.reset()

    any_server.admin().ping()  # before a patch of the class
    other_server.admin().ping()
    run(main)


@each_kind
@each_way
def test_the_same_data_is_proven_once(any_server, kind, way, key, monkeypatch):
    client = client_with(kind, any_server, lambda connection: None, way, monkeypatch, max_connections=1)

    async def lock():
        await kind.lock_once(client, key)
        await disconnect()
        await kind.lock_once(client, key)

    async def use():
        assert await resolved(client.ping())
        await close(client)

    with Monitor(any_server) as monitor:
        for main in lock, lock, use:
            asyncio.run(main())
        (command,) = proofs(monitor)
    assert command.words[3:] == ("PX", "10000") and not any_server.admin().exists(command.words[1])


@each_kind
@each_way
@pytest.mark.parametrize("database", [0, 3])
def test_a_full_pool(run, any_server, kind, way, database, key, monkeypatch):
    async def main():
        options = {"base": "BlockingConnectionPool", "max_connections": 1, "timeout": None}
        client = client_with(kind, any_server, use_database(database), way, monkeypatch, **options)
        listener = client.pubsub()
        await resolved(listener.subscribe("news"))
        with pytest.raises(TypeError, match=OTHER_DATA) if database else contextlib.nullcontext():
            await kind.lock_once(client, key)
        await close(client)

    run(main)


@both_forms
@pytest.mark.parametrize("database", [0, 3])
@pytest.mark.parametrize("way", ["subclass", "instance"])
def test_get_connection_selects_the_database_of_the_callers_context(
    run, any_server, kind, database, way, key
):
    tenant, base = contextvars.ContextVar("tenant"), importlib.import_module(kind.module).ConnectionPool

    def select(pool, *arguments):
        connection = base.get_connection(pool, *arguments)
        connection.send_command("SELECT", tenant.get())
        connection.read_response()
        return connection

    async def select_async(pool, *arguments):
        connection = await base.get_connection(pool, *arguments)
        await connection.send_command("SELECT", tenant.get())
        await connection.read_response()
        return connection

    async def main():
        override = select if kind.is_sync else select_async
        cls = type("Tenants", (base,), {"get_connection": override}) if way == "subclass" else base
        pool = cls(host=HOST, port=any_server.port)
        if way == "instance":
            pool.get_connection = override.__get__(pool)
        client = kind.client_class(connection_pool=pool)
        tenant.set(database)
        with pytest.raises(TypeError, match=OTHER_DATA) if database else contextlib.nullcontext():
            await kind.lock_once(client, key)
        await close(client)

    run(main)


def test_a_patched_pool_with_a_connection_of_a_closed_loop(any_server, key):
    source = f"""
import asyncio, redis.asyncio, aioredlock_c
client = redis.asyncio.Redis.from_url({any_server.url!r})
original = client.connection_pool.get_connection
client.connection_pool.get_connection = lambda *arguments: original(*arguments)
async def lock():
    async with aioredlock_c.Lock(client, {key!r}, blocking=False):
        pass
asyncio.run(client.ping())
asyncio.run(lock())
"""
    run_clean(source, flags=())


@both_forms
def test_the_pool_is_unchanged_and_not_finalized(run, any_server, kind, key):
    finalized = []

    async def main():
        client = client_with(kind, any_server, lambda connection: None)
        await resolved(client.ping())
        before = snapshot(vars(client.connection_pool))
        await kind.lock_once(client, key)
        assert not changed(before, snapshot(vars(client.connection_pool)))
        await close(client)

        client = client_with(kind, any_server, lambda connection: None)
        type(client.connection_pool).__del__ = lambda pool: finalized.append(id(pool))
        await kind.lock_once(client, key)
        await close(client)
        assert not finalized

    run(main)


@both_forms
@pytest.mark.parametrize("database", [0, 3])
def test_a_dropped_pool_is_collected(run, any_server, kind, database, key):
    async def main():
        client = client_with(kind, any_server, use_database(database))
        with contextlib.suppress(TypeError):
            await kind.lock_once(client, key)
        reference = weakref.ref(client.connection_pool)
        del client
        await aeventually(lambda: gc.collect() >= 0 and reference() is None)

    run(main)


@both_forms
def test_connection_classes(run, any_server, kind, key):
    module = importlib.import_module(kind.module)

    class OtherDatabase(module.Connection):
        def __init__(self, **options):
            super().__init__(**options | {"db": 3})

    class Prefixing(module.Connection):
        def send_command(self, *command, **options):
            if command[0] == "SET":
                command = ("SET", f"shop:{command[1]}", *command[2:])
            return super().send_command(*command, **options)

    async def main():
        first, second = (
            kind.client_class(connection_pool=module.ConnectionPool(each, host=HOST, port=any_server.port))
            for each in (OtherDatabase, Prefixing)
        )
        lock = kind.lock(first, key)
        assert await resolved(lock.acquire()) and await resolved(first.exists(key))
        await resolved(lock.release())
        with pytest.raises(TypeError, match=OTHER_DATA):
            await kind.lock_once(second, key)
        await close(first)

    run(main)


@both_forms
def test_a_restricted_user_with_a_prefix(run, any_server, kind, key):
    rules = f"on >s3cret ~shop:{key}* +set +get +del +pexpire +pttl +eval +evalsha"

    async def main():
        plain = client_with(kind, any_server, lambda connection: None, username=key, password="s3cret")
        client = prefixing(kind.client_class)(connection_pool=plain.connection_pool)
        await kind.lock_once(client, f"{key}ä")

    any_server.admin().execute_command("ACL", "SETUSER", key, *rules.split())
    run(main)
    any_server.admin().acl_deluser(key)


@both_forms
@pytest.mark.parametrize("database", [0, 3])
def test_an_unknown_outcome_grants_nothing(run, any_server, kind, database, key):
    errors = []

    def adjust(connection):
        connection.db = database
        if errors:
            raise errors.pop()

    async def main():
        client = client_with(kind, any_server, adjust)
        errors[:] = [LookupError("no tenant")]
        with pytest.raises(TypeError, match=r"cannot verify.*LookupError: no tenant.*plain ConnectionPool"):
            await kind.lock_once(client, key)
        client = client_with(kind, any_server, adjust)
        errors[:] = [redis.ConnectionError("tunnel is down")] * 1000
        with pytest.raises(redis.ConnectionError, match=r"cannot verify.*tunnel is down"):
            await resolved(kind.lock(client, key).acquire(blocking=False))
        del errors[2:]
        with pytest.raises(TypeError, match=OTHER_DATA) if database else contextlib.nullcontext():
            await kind.lock_once(client, key)

    run(main)


@both_forms
def test_a_user_who_may_access_only_the_locks_key_gets_a_warning(run, any_server, kind, key, caplog):
    async def main():
        client = client_with(kind, any_server, lambda connection: None, username=key, password="s3cret")
        await kind.lock_once(client, key)
        await aeventually(lambda: "cannot verify" in caplog.text)

    any_server.admin().execute_command("ACL", "SETUSER", key, "on", ">s3cret", f"~{key}", "+@all")
    run(main)
    any_server.admin().acl_deluser(key)


def test_an_overridden_disconnect_is_not_called(any_server, key):
    class Tracking(redis.ConnectionPool):
        made = []

        def make_connection(self):
            self.made.append(connection := super().make_connection())
            return connection

        def disconnect(self, *arguments):
            for connection in self.made:
                connection.disconnect()

    client = redis.Redis(connection_pool=Tracking(host=HOST, port=any_server.port))
    before = client.client_id()
    with aioredlock_c.sync.Lock(client, key):
        assert client.client_id() == before
    client.connection_pool.disconnect()


@pytest.mark.parametrize("database", [0, 3])
def test_a_pool_with_another_structure_for_its_connections(any_server, database, key):
    class Rotating(adjusting(redis.ConnectionPool, use_database(database))):
        def reset(self):
            super().reset()
            self._available_connections = collections.deque()

        def get_connection(self, *arguments):
            self._available_connections.rotate()
            return super().get_connection(*arguments)

    client = redis.Redis(connection_pool=Rotating(host=HOST, port=any_server.port))
    with pytest.raises(TypeError, match=OTHER_DATA) if database else contextlib.nullcontext():
        with aioredlock_c.sync.Lock(client, key):
            pass


def with_own_queue(base, size):
    """Derive an asyncio pool that keeps its connections in a queue, and starts a cleaner at its first use."""

    class Queued(base):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            self.places, self.cleaners = asyncio.LifoQueue(), []
            for _ in range(size):
                self.places.put_nowait(None)

        async def get_connection(self, *arguments, **options):
            if not hasattr(self, "has_cleaner"):
                self.has_cleaner = True
                self.cleaners.append(id(self))
            connection = await self.places.get() or self.make_connection()
            await connection.connect()
            return connection

        async def release(self, connection):
            await connection.disconnect()
            self.places.put_nowait(connection)

    return Queued


def test_nothing_is_left_in_a_pool_with_its_own_queue(run, at, key):
    async def main():
        async with Kind("redis.asyncio", "sentinel").opened(at) as stock:
            client = stock.connection_pool.sentinel_manager.master_for(
                stock.connection_pool.service_name,
                connection_pool_class=with_own_queue(redis.asyncio.SentinelConnectionPool, 2),
            )
            async with aioredlock_c.Lock(client, key):
                gc.collect()
            assert await client.ping()
            assert client.connection_pool.cleaners == [id(client.connection_pool)]

    run(main)


def test_a_pool_records_only_its_own_connections(any_server, key):
    class Recording(redis.ConnectionPool):
        def __init__(self, **options):
            super().__init__(**options)
            self.made = []

        def make_connection(self):
            self.made.append(connection := super().make_connection())
            return connection

    with redis.Redis.from_pool(pool := Recording(host=HOST, port=any_server.port)) as client:
        with aioredlock_c.sync.Lock(client, key):
            assert client.ping() and len(pool.made) == 1


@each_kind
@pytest.mark.parametrize("base", ["ConnectionPool", "BlockingConnectionPool"])
def test_a_full_pool_that_overrides_get_connection(run, any_server, kind, base, key):
    class Counting(getattr(importlib.import_module(kind.module), base)):
        def get_connection(self, *arguments, **options):
            return super().get_connection(*arguments, **options)

    async def main():
        pool = Counting(host=HOST, port=any_server.port, max_connections=1)
        client = kind.client_class(connection_pool=pool)
        listener = client.pubsub()
        await resolved(listener.subscribe("news"))
        await kind.lock_once(client, key)
        await close(client)

    run(main)


def test_a_wait_for_the_pools_connection_is_logged(run, any_server, key, caplog):
    kind = Kind("redis.asyncio", "tcp")

    async def main():
        pool = with_own_queue(redis.asyncio.ConnectionPool, 1)(host=HOST, port=any_server.port)
        connection = await pool.get_connection()
        locking = asyncio.ensure_future(kind.lock_once(redis.asyncio.Redis(connection_pool=pool), key))
        await aeventually(lambda: "waiting for a connection of the client's customized pool" in caplog.text)
        await pool.release(connection)
        await locking

    run(main)


@pytest.mark.filterwarnings("ignore:Call to.*get_connection:DeprecationWarning")
def test_an_old_redis_py_without_its_metadata(any_server, key, monkeypatch):
    original = redis.ConnectionPool.get_connection

    def get_connection(self, command_name, *keys, **options):  # as before version 5.3
        return original(self, command_name)

    with monkeypatch.context() as patch:
        patch.setattr(redis, "VERSION", (99, 99, 99))
        patch.setattr(redis.ConnectionPool, "get_connection", get_connection)
        client = client_with(Kind("redis", "tcp"), any_server, lambda connection: None)
        with aioredlock_c.sync.Lock(client, key):
            pass


def test_a_key_that_disappears_is_no_mismatch(run, any_server, key, monkeypatch):
    kind, pipeline, deletions = Kind("redis.asyncio", "tcp"), proof.pipeline, []

    def after_expiry(link, commands, seconds):
        deletions.append(commands[0][1])
        if len(deletions) == 1:
            any_server.admin().delete(deletions[0])
        return pipeline(link, commands, seconds)

    monkeypatch.setattr(proof, "pipeline", after_expiry)
    run(lambda: kind.lock_once(client_with(kind, any_server, lambda connection: None), key))
    assert len(deletions) == 2


def test_a_client_of_a_replica_is_not_accepted(any_server, other_server, key):
    kind = Kind("redis", "tcp")
    with running_server(any_server.kind, "--replicaof", HOST, str(other_server.port)) as replica:
        client = client_with(kind, other_server, lambda connection: setattr(connection, "port", replica.port))
        with pytest.raises(redis.ReadOnlyError, match="cannot verify"):
            kind.lock(client, key).acquire(blocking=False)


def test_a_forked_child(any_server, key):
    source = f"""
import os, redis
from aioredlock_c.sync import Lock
class Pool(redis.BlockingConnectionPool):
    pass
client = redis.Redis(connection_pool=Pool.from_url({any_server.url!r}, max_connections=1))
client.ping()
for _ in range(2):  # before and after the parent's proof
    child = os.fork()
    with Lock(client, {key!r}, blocking_timeout=20):
        pass
    if child == 0:
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
assert client.ping()
"""
    run_clean(source, flags=("-W", "ignore::DeprecationWarning"))


@pytest.mark.parametrize("library", ["redis", "valkey"])
def test_the_pools_of_a_cluster(cluster, other_server, library, key):
    kind, module, misdirected = Kind(library, "cluster"), importlib.import_module(library), []
    pool_class = adjusting(
        module.ConnectionPool, lambda each: misdirected and setattr(each, "port", *misdirected)
    )

    def connect():
        return kind.client_class.from_url(cluster.primaries[0].url, connection_pool_class=pool_class)

    with connect() as client:
        for name in *(f"{key}-{number}" for number in range(12)), f"{{tag}}{key}", f"a}}{key}":
            asyncio.run(kind.lock_once(client, name))
    with connect() as client:
        misdirected.append(other_server.port)
        with pytest.raises(TypeError, match=OTHER_DATA):
            kind.lock(client, key).acquire()


def test_a_slot_that_migrates_during_the_proof(cluster, key):
    slot = call(cluster.primaries[0], "CLUSTER KEYSLOT", key)
    target = next(each for each in cluster.primaries if each is not cluster.owner(slot))
    with redis.RedisCluster.from_url(
        target.url, connection_pool_class=adjusting(redis.ConnectionPool)
    ) as client:
        cluster.begin_move(slot, target)
        with aioredlock_c.sync.Lock(client, key, blocking_timeout=20) as lock:
            assert lock.owned()
        cluster.end_move(slot, target)
