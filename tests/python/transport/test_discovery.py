"""Locks follow an overridden `Sentinel.discover_master`, and verify other customizations of a Sentinel client."""

import asyncio
import contextlib
import gc
import importlib
import itertools
import operator
import types

import pytest
import redis
from support.client_kinds import Kind, close, kinds, resolved
from support.programs import run_clean
from support.reconnecting import disconnect
from support.sentinels import NAME, PATIENCE, watched_master
from support.servers import HOST, start_server
from support.waiting import aeventually, eventually

import aioredlock_c
from aioredlock_c import _core
from aioredlock_c._transport import sentinel as sentinel_route

each_kind = pytest.mark.parametrize("kind", kinds("sentinel"), ids=str)
each_way = pytest.mark.parametrize("way", ["subclass", "instance", "class"])
ASYNC, SYNC = Kind("redis.asyncio", "sentinel"), Kind("redis", "sentinel")
both_forms = pytest.mark.parametrize("kind", [ASYNC, SYNC], ids=str)


@pytest.fixture(scope="module")
def servers(any_server):
    with contextlib.ExitStack() as stack:
        started = [start_server(any_server.kind, "--sentinel", config="")]
        started += [start_server(any_server.kind, "--repl-diskless-sync-delay", "0") for _ in range(2)]
        for server in started:
            stack.callback(server.stop)
        yield started
        gc.collect()  # a client that outlives the sentinel would log warnings in later tests


@pytest.fixture
def nat(servers, any_server, other_server):
    """A sentinel announces one of two servers. Each stands for another, which the application really uses."""
    sentinel, *announced = servers

    def announce(server):
        with contextlib.suppress(redis.ResponseError):
            sentinel.admin().sentinel_remove("main")
        sentinel.admin().sentinel_monitor("main", HOST, server.port, 1)

    def fail_over():
        """Report the second server. Locks notice when they subscribe again, as they do after a message."""
        announce(announced[1])
        sentinel.admin().client_kill_filter(_type="pubsub")  # a sentinel accepts no PUBLISH

    announce(announced[0])
    ports = {announced[0].port: any_server.port, announced[1].port: other_server.port}
    return types.SimpleNamespace(sentinel=sentinel, announced=announced, ports=ports, fail_over=fail_over)


def translating(kind, nat, way="subclass", monkeypatch=None, **options):
    """Return a client whose Sentinel object looks ports up in `nat.ports`."""
    base = importlib.import_module(f"{kind.module}.sentinel").Sentinel

    def wrap(original):
        def translate(*arguments):
            host, port = original(*arguments)
            return host, nat.ports[port]

        async def translate_async(*arguments):
            host, port = await original(*arguments)
            return host, nat.ports[port]

        return translate if kind.is_sync else translate_async

    cls = type("Nat", (base,), {"discover_master": wrap(base.discover_master)}) if way == "subclass" else base
    sentinel = cls([(HOST, nat.sentinel.port)], **options)
    if way != "subclass":
        owner = sentinel if way == "instance" else base
        monkeypatch.setattr(owner, "discover_master", wrap(owner.discover_master))
    return sentinel.master_for("main")


def route_of(client):
    (route,) = [each.route for each in _core._sessions() if each.pool() is client.connection_pool]
    return route


@each_kind
@each_way
def test_connects_reconnects_and_failovers(run, nat, any_server, other_server, kind, way, key, monkeypatch):
    async def main():
        client = translating(kind, nat, way, monkeypatch)
        lock = kind.lock(client, key, timeout=60)
        assert await resolved(lock.acquire())
        assert not await resolved(client.set(key, "another", nx=True))
        await disconnect()
        assert await resolved(lock.extend(60)) and any_server.admin().pttl(key) > 60_000
        other_server.admin().set(key, any_server.admin().get(key), px=60_000)  # as if replicated
        any_server.admin().delete(key)
        nat.fail_over()
        await aeventually(lambda: (HOST, other_server.port) == route_of(client).address)
        await resolved(lock.release())
        assert not other_server.admin().exists(key)
        await close(client)

    run(main)


@pytest.mark.wall_clock
@pytest.mark.parametrize("way", ["subclass", "instance"])
def test_the_watchdog_renews_at_the_translated_address(nat, any_server, other_server, way, key, monkeypatch):
    def await_renewal(server):
        ttls = (server.admin().pttl(key) for _ in itertools.count())
        pairs = itertools.pairwise(ttls)
        eventually(lambda: operator.lt(*next(pairs)))  # blocks the loop

    async def main():
        client = translating(ASYNC, nat, way, monkeypatch)
        async with aioredlock_c.Lock(client, key, timeout=1.5, renew=True):
            await_renewal(any_server)
            if way == "subclass":  # a patch of the instance can only run on the blocked loop
                other_server.admin().set(key, any_server.admin().get(key), px=1500)
                nat.fail_over()
                await_renewal(other_server)
                await aeventually(lambda: route_of(client).address == (HOST, other_server.port))
                any_server.admin().delete(key)
        await close(client)

    asyncio.run(main())


@pytest.mark.parametrize("way", ["subclass", "class"])
def test_successive_event_loops(nat, way, key, monkeypatch):
    client = translating(ASYNC, nat, way, monkeypatch)

    async def use():
        assert await client.ping()
        await close(client)

    for _ in range(3):
        asyncio.run(ASYNC.lock_once(client, key))
    asyncio.run(use())


def test_successive_event_loops_with_a_patched_instance(nat, key):
    """The patch uses the object's own connections, of which one belongs to the previous loop."""
    source = f"""
import asyncio, redis.asyncio, aioredlock_c
sentinel = redis.asyncio.Sentinel([({HOST!r}, {nat.sentinel.port})])
original, client = sentinel.discover_master, sentinel.master_for("main")
sentinel.discover_master = lambda name: original(name)
async def lock():
    async with aioredlock_c.Lock(client, {key!r}, blocking=False):
        pass
for _ in range(3):
    asyncio.run(lock())
"""
    run_clean(source, flags=())


@both_forms
def test_an_override_that_lags_behind_a_failover(run, nat, any_server, other_server, kind, key, monkeypatch):
    class Lagging(dict):
        def __missing__(self, port):
            self[port] = other_server.port
            return any_server.port

    async def main():
        client = translating(kind, nat)
        lock = kind.lock(client, key, timeout=60, raise_on_release_error=False)
        assert await resolved(lock.acquire())
        nat.ports = Lagging({nat.announced[0].port: any_server.port})
        nat.fail_over()
        await aeventually(lambda: (HOST, other_server.port) == route_of(client).address)
        with pytest.raises(redis.exceptions.LockNotOwnedError):
            await resolved(lock.release())
        any_server.admin().delete(key)

    monkeypatch.setattr(sentinel_route, "PROPAGATION_TIME", 60.0)
    run(main)


@both_forms
def test_an_override_that_caches_the_former_primary_is_overruled(run, nat, kind, key, monkeypatch):
    former, current = nat.announced

    async def main():
        nat.ports = {former.port: former.port, current.port: former.port}
        client = translating(kind, nat)
        lock = kind.lock(client, key, timeout=60)
        assert await resolved(lock.acquire())
        nat.fail_over()
        await aeventually(lambda: route_of(client).address == (HOST, current.port))
        with pytest.raises(redis.exceptions.LockNotOwnedError):
            await resolved(lock.release())

    monkeypatch.setattr(sentinel_route, "PROPAGATION_TIME", 0.0)
    run(main)


def test_the_sentinel_object_is_no_client():
    with pytest.raises(TypeError, match=r"pass the result of its master_for\(\)"):
        aioredlock_c.protect_locks(redis.Sentinel([]), replicas=1)


@both_forms
def test_an_override_without_sentinels(run, any_server, kind, key):
    answers = [None, LookupError("no record"), (HOST, str(any_server.port))]

    def look_up(self, name):
        answer = answers.pop(0) if len(answers) > 1 else answers[0]
        if isinstance(answer, Exception):
            raise answer
        return answer if kind.is_sync else asyncio.sleep(0, answer)

    base = importlib.import_module(f"{kind.module}.sentinel").Sentinel
    run(
        lambda: kind.lock_once(
            type("Static", (base,), {"discover_master": look_up})([]).master_for("main"), key
        )
    )


@both_forms
def test_a_failing_override_is_named_and_shows_no_password(run, nat, any_server, kind, key):
    class Failing(dict):
        def __missing__(self, port):
            raise LookupError("no route with s3cret-word")

    async def main():
        nat.ports = Failing()
        client = translating(kind, nat)
        with_password = kind.client_class(host=HOST, port=any_server.port, password="s3cret-word")
        client.connection_pool.sentinel_manager.sentinels.append(with_password)
        with pytest.raises(
            redis.ConnectionError, match=r"discover_master.*LookupError: no route with \*\*\*$"
        ):
            await resolved(kind.lock(client, key).acquire(blocking=False))

    run(main)


@each_kind
@pytest.mark.parametrize("translates", [False, True])
@pytest.mark.parametrize("method", ["get_master_address", "check_master_state"])
def test_other_overrides_are_verified(run, nat, kind, translates, method, key):
    module = importlib.import_module(f"{kind.module}.sentinel")
    port = nat.announced[translates].port

    class Checking(module.Sentinel):
        def check_master_state(self, state, service_name):
            state["port"] = port
            return True

    class Fixed(module.SentinelConnectionPool):
        async def get_master_address(self):
            self.master_address = HOST, port
            return self.master_address

    async def main():
        sentinel = (Checking if method == "check_master_state" else module.Sentinel)(
            [(HOST, nat.sentinel.port)]
        )
        if method == "get_master_address" and not kind.is_sync:
            client = sentinel.master_for("main", connection_pool_class=Fixed)
        else:
            client = sentinel.master_for("main")
        if method == "get_master_address" and kind.is_sync:  # its connections do not ask the pool itself
            client.connection_pool.proxy.get_master_address = lambda: (HOST, port)
        with pytest.raises(TypeError, match="discover_master") if translates else contextlib.nullcontext():
            await kind.lock_once(client, key)
        await close(client)

    run(main)


@each_kind
def test_a_connect_hook_may_print_its_connection(run, nat, kind, key):
    seen = []

    def hook(connection):
        seen.append(repr(connection))
        return connection.on_connect()

    async def hook_async(connection):
        await hook(connection)

    async def main():
        sentinel = importlib.import_module(f"{kind.module}.sentinel").Sentinel([(HOST, nat.sentinel.port)])
        options = {f"{kind.library}_connect_func": hook if kind.is_sync else hook_async}
        await kind.lock_once(sentinel.master_for("main", **options), key)

    run(main)
    assert str(nat.announced[0].port) in seen[0]


@pytest.mark.slow
@pytest.mark.wall_clock
def test_a_real_failover(any_server):
    """The sentinel that leads it still lists the former primary, but the override already gets the new one."""
    with watched_master(any_server.kind) as watched:
        asked = []

        class Recording(redis.Sentinel):
            def discover_master(self, service_name):
                asked.append(super().discover_master(service_name)[1])
                return "localhost", asked[-1]

        client = Recording(watched.addresses[:1]).master_for(NAME)
        with aioredlock_c.sync.Lock(client, "moves") as lock:
            former = watched.master()
            eventually(lambda: all(each.admin().exists("moves") for each in watched.replicas()))
            asked.clear()
            watched.failover()
            eventually(lambda: route_of(client).address[1] != former.port, PATIENCE)
            assert route_of(client).address == ("localhost", watched.master().port)
            assert former.port not in asked
            lock.ensure_held()
        assert not watched.master().admin().exists("moves")
        client = lock = None
        gc.collect()
