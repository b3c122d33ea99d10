"""Every supported client. The lock connection is an extra one, which is opened with the client's settings."""

from __future__ import annotations

import asyncio
import gc
import importlib
import logging
import math
import re
import socket
import sys
import time
import unittest.mock
from collections.abc import Callable, Iterator
from importlib.metadata import version as library_version
from typing import Any

import psutil
import pytest
import redis
import redis.asyncio
from conftest import Run
from support.clients import close_client, free, held_by_another, on_server, value_of
from support.exclusion import assert_owns
from support.forms import in_form
from support.servers import Server, running_server
from support.waiting import aeventually, eventually, iterations

import aioredlock_c
import aioredlock_c.sync
from aioredlock_c import Redisson, _core
from aioredlock_c._transport.detect import _warn_of_unknown, pools_of, route_of
from aioredlock_c._transport.direct import DirectRoute

pytestmark = pytest.mark.portable
PASSWORD = "s3cret-word"


def _libraries() -> dict[str, Any]:
    found = {}
    for name, module in (("redis", "redis.asyncio"), ("valkey", "valkey.asyncio"), ("aioredis", "aioredis")):
        try:
            found[name] = importlib.import_module(module)
        except ImportError:  # not installed, or (aioredis) not made for this Python
            continue
        except TypeError:  # aioredis 2.0.1 from Python 3.11 on: "duplicate base class TimeoutError"
            continue
    return found


LIBRARIES = _libraries()


def client_class(library: str) -> Any:
    module = LIBRARIES[library]
    return module.Valkey if library == "valkey" else module.Redis


def errors_of(library: str) -> Any:
    return importlib.import_module(f"{library}.exceptions")


def tcp(library: str, server: Server, **options: Any) -> Any:
    return client_class(library)(host=server.host, port=server.port, **options)


def by_url(library: str, server: Server, database: int = 0, user: str = "", **options: Any) -> Any:
    return LIBRARIES[library].from_url(f"redis://{user}{server.host}:{server.port}/{database}", **options)


def pooled(library: str, server: Server, kind: str = "ConnectionPool", **options: Any) -> Any:
    pool = getattr(LIBRARIES[library], kind)(host=server.host, port=server.port, **options)
    return client_class(library)(connection_pool=pool)


def with_credentials(library: str, server: Server) -> Any:
    base = importlib.import_module(f"{library}.credentials").CredentialProvider

    class Credentials(base):  # type: ignore[misc, valid-type]
        def get_credentials(self) -> tuple[str, str]:
            return "joe", PASSWORD

        async def get_credentials_async(self) -> tuple[str, str]:
            return "joe", PASSWORD

    return tcp(library, server, credential_provider=Credentials())


def with_connect_function(library: str, server: Server) -> Any:
    async def connect(connection: Any) -> None:
        connection.client_name = "from-the-function"
        await connection.on_connect()

    return tcp(library, server, **{f"{library}_connect_func": connect})


def without_protocol(library: str, server: Server) -> Any:
    """A connection class that takes no protocol and speaks RESP3."""

    class Resp3(LIBRARIES[library].Connection):  # type: ignore[misc]
        def __init__(self, *, host: str, port: int, username: str, password: str, **_: Any) -> None:
            if "protocol" in _:
                raise TypeError("__init__() got an unexpected keyword argument 'protocol'")
            super().__init__(host=host, port=port, username=username, password=password, protocol=3)

    return pooled(library, server, connection_class=Resp3, username="joe", password=PASSWORD)


Make = Callable[[str, Server], Any]
# name -> (a function that creates the client, the fields that CLIENT LIST must show for the lock connection)
ROWS: dict[str, tuple[Make, dict[str, str]]] = {
    "url": (lambda lib, server: by_url(lib, server), {"db": "0"}),
    "url with database": (lambda lib, server: by_url(lib, server, 3), {"db": "3"}),
    "url with user": (
        lambda lib, server: by_url(lib, server, 1, f"joe:{PASSWORD}@"),
        {"user": "joe", "db": "1"},
    ),
    "arguments": (lambda lib, server: tcp(lib, server), {"db": "0"}),
    "database": (lambda lib, server: tcp(lib, server, db=5), {"db": "5"}),
    "user": (lambda lib, server: tcp(lib, server, username="joe", password=PASSWORD), {"user": "joe"}),
    "name": (lambda lib, server: tcp(lib, server, client_name="locks"), {"name": "locks"}),
    "decode_responses": (lambda lib, server: tcp(lib, server, decode_responses=True), {}),
    "latin-1": (lambda lib, server: tcp(lib, server, encoding="latin-1"), {}),
    "unix": (lambda lib, server: client_class(lib)(unix_socket_path=server.unix_path, db=2), {"db": "2"}),
    "unix url": (lambda lib, server: LIBRARIES[lib].from_url(f"unix://{server.unix_path}?db=4"), {"db": "4"}),
    "pool": (lambda lib, server: pooled(lib, server, db=1), {"db": "1"}),
    "blocking pool": (lambda lib, server: pooled(lib, server, "BlockingConnectionPool", timeout=1), {}),
    "one connection": (lambda lib, server: tcp(lib, server, max_connections=1), {}),
    "single_connection_client": (lambda lib, server: tcp(lib, server, single_connection_client=True), {}),
    "health checks": (lambda lib, server: tcp(lib, server, health_check_interval=1), {}),
    "timeouts": (lambda lib, server: tcp(lib, server, socket_timeout=3, socket_connect_timeout=2), {}),
    "keepalive": (lambda lib, server: tcp(lib, server, socket_keepalive=True), {}),
    "RESP2": (lambda lib, server: tcp(lib, server, protocol=2), {}),
    "RESP3": (lambda lib, server: tcp(lib, server, protocol=3), {}),
    "RESP3 with user": (
        lambda lib, server: tcp(lib, server, protocol=3, username="joe", password=PASSWORD, db=6),
        {"user": "joe", "db": "6"},
    ),
    "credential provider": (with_credentials, {"user": "joe"}),
    "connect function": (with_connect_function, {"name": "from-the-function"}),
    "class without protocol": (without_protocol, {"user": "joe"}),
}
NOT_IN_AIOREDIS = {"RESP2", "RESP3", "RESP3 with user", "credential provider", "connect function"}
NOT_IN_AIOREDIS |= {"class without protocol"}
MATRIX = [
    pytest.param(library, row, id=f"{library}: {row}")
    for library in LIBRARIES
    for row in ROWS
    if library != "aioredis" or row not in NOT_IN_AIOREDIS
]
each_library = pytest.mark.parametrize("library", list(LIBRARIES))


@pytest.fixture
def joe(any_server: Server) -> Iterator[None]:
    """Create a user with a password, and with only the permissions that a lock and the handshake need."""
    admin = any_server.admin()
    commands = "+set +get +del +pexpire +pttl +eval +evalsha +select".split()
    admin.acl_setuser("joe", enabled=True, passwords=[f"+{PASSWORD}"], keys=["redisson:*"], commands=commands)
    yield
    admin.acl_deluser("joe")


@pytest.mark.parametrize(("library", "row"), MATRIX)
def test_a_lock_through_each_client(
    run: Run, any_server: Server, key: str, joe: None, library: str, row: str
) -> None:
    make, shown = ROWS[row]

    async def main() -> None:
        client = make(library, any_server)
        async with Redisson(client, key=key) as lock:
            assert lock.is_locked()
            (ours,) = any_server.new_connections()
            assert shown.items() <= ours.items()
            admin = redis.Redis(host=any_server.host, port=any_server.port, db=int(ours["db"]))
            assert admin.get(on_server(key)) == lock.uuid().encode()
            await lock.extend(100)
            assert 80_000 < admin.pttl(on_server(key)) <= 100_000
        assert admin.get(on_server(key)) is None
        admin.connection_pool.disconnect()  # the oldest redis-py does not at close()
        assert len(any_server.new_connections()) == 1  # the client's own pool has opened nothing
        await close_client(client)

    run(main)
    eventually(lambda: not any_server.new_connections(), what="a connection is left")


@each_library
def test_a_password_without_a_user_name(run: Run, any_server: Server, key: str, library: str) -> None:
    with running_server(any_server.kind, "--requirepass", PASSWORD) as server:

        async def main() -> None:
            for client in (
                tcp(library, server, password=PASSWORD),
                by_url(library, server, 0, f":{PASSWORD}@"),
            ):
                async with Redisson(client, key=key) as lock:
                    assert lock.is_locked()
                await close_client(client)

        run(main)


@pytest.mark.skipif(sys.platform != "linux", reason="the name of the option varies")
@pytest.mark.parametrize("given", ["options", "off", "defaults"])
@in_form
async def test_the_lock_connection_has_the_clients_keepalive_settings(form, key, given):
    options, expected = {
        "options": ({"socket_keepalive": True, "socket_keepalive_options": {socket.TCP_KEEPIDLE: 47}}, 47),
        "off": ({"socket_keepalive": False}, None),
        "defaults": ({}, 30 if int(redis.__version__.partition(".")[0]) >= 8 else None),
    }[given]
    async with form.block(form.Lock(form.client(host=form.server.host, client_name=key, **options), key)):
        (address,) = (line["addr"] for line in form.admin.client_list() if line["name"] == key)
        connections = (
            each for each in psutil.Process().net_connections("tcp4") if each.raddr[1:] == (form.server.port,)
        )
        fd = next(each.fd for each in connections if f"{each.laddr.ip}:{each.laddr.port}" == address)
        with socket.fromfd(fd, socket.AF_INET, socket.SOCK_STREAM) as copy:
            is_on = copy.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            idle_seconds = copy.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)
    assert (idle_seconds if is_on else None) == expected


# ---- unsupported clients ----


class _Wrapper:
    """Has a `connection_pool`, but is not a client."""

    def __init__(self) -> None:
        self.connection_pool = object()


def _unsupported_clients() -> Iterator[Any]:
    for library in LIBRARIES:
        yield pytest.param(
            lambda lib=library: client_class(lib), "the class", id=f"{library}: the class itself"
        )
    yield pytest.param(lambda: redis.Redis(password=PASSWORD), "synchronous", id="synchronous")
    yield pytest.param(lambda: redis.asyncio.ConnectionPool(password=PASSWORD), "ConnectionPool", id="a pool")
    yield pytest.param(lambda: redis.asyncio.Connection(password=PASSWORD), "Connection", id="a connection")
    yield pytest.param(unittest.mock.MagicMock, "MagicMock", id="mock")
    yield pytest.param(unittest.mock.AsyncMock, "AsyncMock", id="async mock")
    yield pytest.param(
        lambda: unittest.mock.MagicMock(spec=redis.asyncio.Redis()), "MagicMock", id="mock of one"
    )
    yield pytest.param(_Wrapper, "_Wrapper", id="wrapper")
    yield pytest.param(lambda: f"redis://:{PASSWORD}@127.0.0.1", "str", id="a url")
    yield pytest.param(lambda: None, "NoneType", id="None")
    yield pytest.param(object, "object", id="object")


@pytest.mark.parametrize(("make", "named"), list(_unsupported_clients()))
def test_an_unsupported_client_raises_an_error_that_lists_the_supported_ones(
    make: Callable[[], Any], named: str
) -> None:
    async def main() -> None:
        client = make()
        with pytest.raises(TypeError) as caught:
            Redisson(client, key="never")
        text = str(caught.value)
        assert re.match(rf"redis must be an asyncio client, not [^:]*\b{named}", text)
        for supported in ("redis.asyncio.Redis", "valkey.asyncio.Valkey", "aioredis.Redis"):
            assert supported in text
        assert PASSWORD not in text
        with pytest.raises(TypeError):
            await aioredlock_c.aclose(client)

    asyncio.run(main())


@pytest.mark.parametrize("part", ["pipeline", "pubsub", "monitor"])
@each_library
def test_a_part_of_a_client_is_refused(library: str, part: str) -> None:
    """These objects have the client's pool, but do not execute commands as the client does."""

    async def main() -> None:
        client = client_class(library)()
        with pytest.raises(TypeError, match=f"the client itself, not its (?i:{part})"):
            Redisson(getattr(client, part)(), key="never")
        await close_client(client)

    asyncio.run(main())


@pytest.mark.parametrize("module", ["redis.multidb.client", "redis.asyncio.multidb.client"])
def test_a_client_of_several_databases_is_refused(module: str) -> None:
    client = object.__new__(pytest.importorskip(module).MultiDBClient)
    for lock_class in aioredlock_c.Lock, aioredlock_c.sync.Lock:
        with pytest.raises(TypeError, match="not a MultiDBClient: its databases do not share locks"):
            lock_class(client, "never")


def test_a_pipeline_of_a_cluster_is_refused() -> None:
    async def main() -> None:
        client = redis.asyncio.RedisCluster(host="localhost", port=1)
        with pytest.raises(TypeError, match="the client itself, not its ClusterPipeline"):
            Redisson(client.pipeline(), key="never")
        await close_client(client)

    asyncio.run(main())


def test_a_connection_without_a_socket_is_refused_when_it_has_connected(
    run: Run, any_server: Server, key: str
) -> None:
    class Tunnel(redis.asyncio.Connection):
        """Connects without asyncio's streams."""

        async def connect(self, *_: Any, **__: Any) -> None:
            self._reader = self._writer = unittest.mock.MagicMock(spec=["close"])

    async def main() -> None:
        client = pooled("redis", any_server, connection_class=Tunnel)
        with pytest.raises(TypeError, match="Tunnel"):
            await Redisson(client, key=key).acquire()
        await close_client(client)

    run(main)


def hiding(base: type[Any], name: str) -> type[Any]:
    """Derive a class that seems to lack an attribute, as in another version of the library. redis-py still sees it."""

    class Other(base):  # type: ignore[misc]
        def __getattribute__(self, wanted: str) -> Any:
            if wanted == name and not sys._getframe(1).f_globals["__name__"].startswith("redis."):
                raise AttributeError(f"no {name}")
            return super().__getattribute__(wanted)

    return Other


@pytest.mark.parametrize(
    "hidden",
    ["connection_pool", "connection_class", "connection_kwargs", "_parser", "_reader", "_writer", "_connect"],
)
def test_an_unknown_version_of_the_library_falls_back_to_the_relay(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture, hidden: str
) -> None:
    client_class, pool_class, connection_class = (
        hiding(base, hidden)
        for base in (redis.asyncio.Redis, redis.asyncio.ConnectionPool, redis.asyncio.Connection)
    )

    async def main() -> None:
        _warn_of_unknown.cache_clear()
        caplog.clear()
        for _ in range(2):
            pool = pool_class(connection_class=connection_class, host=any_server.host, port=any_server.port)
            client = client_class(connection_pool=pool)
            async with Redisson(client, key=key) as lock:
                assert value_of(any_server, key) == lock.uuid()
                assert not await Redisson(client, key=key).acquire(blocking=False)
            assert value_of(any_server, key) is None
            await aioredlock_c.aclose(client)
            await close_client(client)
            await pool.disconnect()
        (warning,) = (record.message for record in caplog.records if record.levelno >= logging.WARNING)
        assert f"redis {library_version('redis')} is not known" in warning

    run(main)


# ---- the lock connection and the client's pool ----


@each_library
@pytest.mark.parametrize("kind", ["ConnectionPool", "BlockingConnectionPool"])
def test_the_lock_connection_does_not_count_against_the_pool(
    run: Run, any_server: Server, key: str, library: str, kind: str
) -> None:
    options = {"timeout": 0.2} if kind == "BlockingConnectionPool" else {}

    async def main() -> None:
        client = pooled(library, any_server, kind, max_connections=1, **options)
        async with Redisson(client, key=key) as lock:
            await client.ping()
            async with client.pipeline() as pipeline:  # the pool's only connection is taken
                await pipeline.watch("anything")
                await lock.extend(20)
                async with Redisson(client, key=f"{key}-2") as second:
                    assert second.is_locked()
        await client.connection_pool.disconnect()
        await close_client(client)

    run(main)


@each_library
def test_clients_of_one_pool_share_a_connection(run: Run, any_server: Server, key: str, library: str) -> None:
    async def main() -> None:
        pool = LIBRARIES[library].ConnectionPool(host=any_server.host, port=any_server.port)
        make = client_class(library)
        first, second = make(connection_pool=pool), make(connection_pool=pool)
        async with Redisson(first, key=key), Redisson(second, key=f"{key}-2"):
            assert len(any_server.new_connections()) == 1
        await close_client(first)
        await close_client(second)

    run(main)


@each_library
def test_the_connection_closes_when_its_client_is_collected(
    run: Run, any_server: Server, key: str, library: str
) -> None:
    async def main() -> None:
        client = tcp(library, any_server)
        async with Redisson(client, key=key):
            assert len(any_server.new_connections()) == 1
        await close_client(client)
        del client
        await iterations(2)  # the loop still refers to the release
        gc.collect()
        await aeventually(lambda: not any_server.new_connections(), what="our connection outlives its client")

    run(main)


@pytest.mark.exact
@each_library
@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_held_lock_keeps_its_client_and_its_connection(
    run: Run, any_server: Server, key: str, library: str
) -> None:
    async def main() -> None:
        lock = Redisson(tcp(library, any_server), key=key, ex=2)
        assert await lock.acquire()
        gc.collect()
        await asyncio.sleep(2.3)  # longer than ex: it was renewed
        assert_owns(lock, value_of(any_server, key))
        await lock.release()
        await close_client(lock.redis)

    run(main)


@each_library
def test_aclose_releases_and_disconnects_and_the_client_stays_usable(
    run: Run, any_server: Server, key: str, library: str
) -> None:
    async def main() -> None:
        client = tcp(library, any_server)
        await aioredlock_c.aclose(client)  # nothing was used yet
        lock, waiter = Redisson(client, key=key), Redisson(client, key=key, retry_count=None)
        assert await lock.acquire()
        waiting = asyncio.create_task(waiter.acquire())
        await asyncio.sleep(0)
        await aioredlock_c.aclose(client)
        assert not any_server.new_connections()
        assert value_of(any_server, key) is None
        assert not lock.is_locked()
        with pytest.raises(errors_of(library).ConnectionError, match=key):
            await waiting
        assert await waiter.acquire() is True
        await waiter.release()
        await aioredlock_c.aclose(client)
        await aioredlock_c.aclose(client)
        await close_client(client)

    run(main)


def test_a_long_lease_does_not_keep_waking_the_loop(run: Run, any_server: Server, key: str) -> None:
    async def main(client: Any) -> None:
        async with Redisson(client, key=key, ex=300):
            connection: Any = _core._session_of(client.connection_pool)
            connection._idle_ns = 100_000_000
            await Redisson(client, key=key).locked()  # arms the timer anew
            loop: Any = asyncio.get_running_loop()
            arm, armed = loop.call_at, []

            def counted(when: float, *rest: Any, **named: Any) -> Any:
                armed.append(when)
                return arm(when, *rest, **named)

            loop.call_at = counted
            try:
                await asyncio.sleep(0.6)
            finally:
                del loop.call_at
            assert len(armed) < 20  # the renewal comes after 100 s; till then there is nothing to do

    run(main, any_server)


@pytest.mark.wall_clock
def test_an_idle_connection_closes_unless_a_lock_is_held(run: Run, any_server: Server, key: str) -> None:
    async def main(client: Any) -> None:
        lock = Redisson(client, key=key, ex=3)
        assert await lock.acquire()
        connection: Any = _core._session_of(client.connection_pool)
        assert connection._idle_ns == 200_000_000_000
        connection._idle_ns = 200_000_000
        await asyncio.sleep(0.5)  # nothing is written meanwhile: a renewal comes after a second
        assert len(any_server.new_connections()) == 1
        await lock.release()
        begin = time.monotonic()
        await aeventually(lambda: not any_server.new_connections(), 2.0, "idle and open")
        assert time.monotonic() - begin > 0.1
        async with Redisson(client, key=key) as again:
            assert again.is_locked()

    run(main, any_server)


# ---- settings that are read from a client ----


def direct_route(client: Any) -> DirectRoute:
    found = route_of(client, pools_of(client)[0])
    assert isinstance(found, DirectRoute)
    return found


@each_library
def test_the_timeouts_come_from_the_client(any_server: Server, library: str) -> None:
    async def main() -> None:
        none = direct_route(tcp(library, any_server, socket_timeout=None, socket_connect_timeout=None))
        assert (none.reply_timeout, none.connect_timeout) == (5.0, 7.5)
        both = direct_route(tcp(library, any_server, socket_timeout=2, socket_connect_timeout=3))
        assert (both.reply_timeout, both.connect_timeout) == (2.0, 4.0)
        url = f"redis://{any_server.host}:{any_server.port}/0?socket_timeout=0.5&socket_connect_timeout=0.25"
        query = direct_route(LIBRARIES[library].from_url(url))
        assert (query.reply_timeout, query.connect_timeout) == (0.5, 0.5)
        endless = direct_route(tcp(library, any_server, socket_timeout=float("inf")))
        assert endless.reply_timeout == 1e6

    asyncio.run(main())


@pytest.mark.parametrize("library", [name for name in LIBRARIES if name != "aioredis"])
def test_the_retry_budget_comes_from_the_client(any_server: Server, library: str) -> None:
    retry = importlib.import_module(f"{library}.asyncio.retry").Retry
    backoff = importlib.import_module(f"{library}.backoff")

    async def main() -> None:
        three = direct_route(tcp(library, any_server, retry=retry(backoff.ConstantBackoff(0.25), 3)))
        assert three.retry_budget == 0.75
        growing = direct_route(
            tcp(library, any_server, retry=retry(backoff.ExponentialBackoff(cap=1, base=0.1), 4))
        )
        assert growing.retry_budget == pytest.approx(2.4)
        for name, longest in ("FullJitter", 2.4), ("EqualJitter", 2.4), ("DecorrelatedJitter", 3.2):
            jittered = retry(getattr(backoff, f"{name}Backoff")(cap=1, base=0.1), 4)
            assert direct_route(tcp(library, any_server, retry=jittered)).retry_budget == pytest.approx(
                longest
            )
        none = direct_route(tcp(library, any_server, retry=retry(backoff.NoBackoff(), 0)))
        assert none.retry_budget == 0
        assert (
            direct_route(tcp(library, any_server, retry=retry(backoff.NoBackoff(), -1))).retry_budget
            == math.inf
        )
        assert direct_route(by_url(library, any_server)).retry_budget == 0

    asyncio.run(main())


@each_library
def test_a_route_shows_no_password_and_does_not_keep_the_pool_alive(any_server: Server, library: str) -> None:
    async def main() -> None:
        client = tcp(library, any_server, username="joe", password=PASSWORD)
        known: Any = direct_route(client)
        assert PASSWORD not in repr(known)
        assert known.pool() is client.connection_pool
        connection = known.make_connection()
        assert (connection.username, connection.password) == ("joe", PASSWORD)
        client.connection_pool.connection_kwargs["password"] = "changed since"
        assert known.make_connection().password == "changed since"
        del client, connection
        gc.collect()
        assert known.pool() is None
        assert known.make_connection().password == PASSWORD

    asyncio.run(main())


@each_library
def test_error_replies_become_the_librarys_exceptions(any_server: Server, library: str) -> None:
    errors = errors_of(library)

    async def main() -> None:
        convert = direct_route(tcp(library, any_server)).server_error
        for text, name in (
            ("READONLY You can't write against a read only replica.", "ReadOnlyError"),
            ("NOPERM this user has no permissions", "NoPermissionError"),
            ("LOADING Redis is loading the dataset in memory", "BusyLoadingError"),
            ("OOM command not allowed when used memory > 'maxmemory'.", "OutOfMemoryError"),
            ("MOVED 3999 127.0.0.1:6381", "MovedError"),
            ("ERR max number of clients reached", "ConnectionError"),
            ("WRONGTYPE Operation against a key", "ResponseError"),
            ("MOVED nowhere", "ResponseError"),
            ("", "ResponseError"),
            ("\ufffd\x00 ", "ResponseError"),
        ):
            expected = getattr(errors, name, errors.ResponseError)  # an older library has fewer classes
            if library == "aioredis" and name == "MovedError":
                expected = errors.ResponseError
            assert isinstance(convert(text), expected), text  # a newer library may have a narrower class

    asyncio.run(main())


@each_library
def test_a_lock_error_is_the_librarys_and_names_the_lock(
    run: Run, any_server: Server, key: str, library: str
) -> None:
    errors = errors_of("redis" if library == "aioredis" else library)

    async def main() -> None:
        client = client_class(library)(host=any_server.host, port=any_server.port)
        held_by_another(any_server, key)
        lock = Redisson(client, key=key, retry_count=1, required=True)
        with pytest.raises(errors.LockError) as busy:
            await lock.__aenter__()
        with pytest.raises(errors.LockError) as unheld:
            await lock.release()
        with pytest.raises(errors.LockError) as unextended:
            await lock.extend(5)
        free(any_server, key)
        assert await lock.acquire()
        held_by_another(any_server, key)
        with pytest.raises(errors.LockNotOwnedError) as lost:
            await lock.release()
        assert {error.value.lock_name for error in (busy, unheld, unextended, lost)} == {key}
        free(any_server, key)
        await close_client(client)

    run(main)
