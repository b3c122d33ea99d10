"""Locks leave the application's clients, TLS contexts, event loop and resources as they were."""

from __future__ import annotations

import asyncio
import gc
import json
import os
import random
import signal
import socket
import ssl
import sys
import weakref
from collections import deque
from collections.abc import Iterator
from typing import Any

import pytest
import redis.asyncio
from conftest import Run
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from support.client_kinds import Endpoints, Kind, close, kinds, resolved, running_endpoints
from support.programs import run_clean
from support.reconnecting import disconnect
from support.servers import HOST, found_binaries
from support.waiting import aeventually, other_tasks_ended

from aioredlock_c import Lock

# Enough to reveal one leaked object, stack frame, thread or descriptor per reconnect. 2000 for all take minutes.
RECONNECTS = int(os.environ.get("AIOREDLOCK_TEST_RECONNECTS", "50"))


def each_kind(*topologies: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("kind", kinds(*topologies), ids=str)


@pytest.fixture(scope="module")
def at(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoints]:
    with running_endpoints(next(iter(found_binaries())), tmp_path_factory.mktemp("tls")) as endpoints:
        yield endpoints


def snapshot(client: Any) -> dict[str, Any]:
    """Describe each library object, class and TLS context that a client can reach, by attribute path."""
    state: dict[str, Any] = {}
    seen, queue = {}, deque([("client", client)])
    while queue:
        path, value = queue.popleft()
        is_leaf = isinstance(value, (str, bytes, int, float)) or callable(value)
        state[path] = value if is_leaf else (type(value), id(value))
        if is_leaf or id(value) in seen or path.endswith("slots_cache"):
            continue
        seen[id(value)] = value
        members: dict[Any, Any] = {}
        if isinstance(value, dict):
            members = value
        elif isinstance(value, (list, tuple, set, deque)):
            members = dict(enumerate(value))
        elif isinstance(value, ssl.SSLContext):
            settings = "check_hostname", "verify_mode", "verify_flags", "options", "minimum_version"
            members = {**vars(value), **{name: getattr(value, name) for name in settings}}
        elif isinstance(value, ssl.SSLSocket):
            members = {"context": value.context}
        elif type(value).__module__.partition(".")[0] in ("redis", "valkey", "aioredis"):
            slots = [name for base in type(value).__mro__ for name in vars(base).get("__slots__", ())]
            members = {name: getattr(value, name, None) for name in slots if not name.startswith("__")}
            members.update(getattr(value, "__dict__", {}))
            state[f"{path} class"] = {k: v for k, v in vars(type(value)).items() if k != "__slotnames__"}
            members.pop("_parser", None)  # its buffers change with every command
        queue.extend((f"{path}.{name}", member) for name, member in members.items())
    return state


def process_state() -> dict[str, Any]:
    loop = asyncio.get_running_loop()
    return {
        "loop class": (type(loop), dict(vars(type(loop)))),
        "loop attributes": set(getattr(loop, "__dict__", ())),
        "loop settings": (loop.get_exception_handler(), loop.get_task_factory(), loop.get_debug()),
        "generator hooks": sys.get_asyncgen_hooks(),
        "signal handlers": [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)],
        "sockets": (socket.getaddrinfo, socket.getdefaulttimeout(), dict(vars(ssl.SSLContext))),
        "random": random.getstate(),
    }


def changed(before: dict[str, Any], after: dict[str, Any]) -> list[str]:
    return sorted(path for path in {*before, *after} if before.get(path) != after.get(path))


@each_kind()
def test_the_client_and_the_loop_are_unchanged(run: Run, at: Endpoints, kind: Kind, key: str) -> None:
    async def main() -> None:
        async with kind.opened(at) as client:
            assert await resolved(client.get(key)) is None
            before, process = snapshot(client), process_state()
            await kind.lock_once(client, key)
            assert not changed(process, process_state())
            await disconnect()
            await kind.lock_once(client, key)
            assert not changed(before, snapshot(client))
            assert await resolved(client.get(key)) is None
            await other_tasks_ended()

    run(main)


@pytest.mark.slow
@pytest.mark.exact
@each_kind()
def test_reconnects_leave_resources_flat(at: Endpoints, kind: Kind, key: str) -> None:
    reconnects = 2000 if str(kind) == "redis-async-tcp" else RECONNECTS
    source = f"""
import asyncio
from support.reconnecting import Endpoints, Kind, measure
asyncio.run(measure({kind!r}, {at!r}, {key!r}, {reconnects}))
"""
    before, after = json.loads(run_clean(source, flags=(), timeout=60 + reconnects / 12))
    growth = {name: after[name] - before[name] for name in before}
    assert growth.pop("reconnects") >= reconnects
    # The limits do not depend on the number of reconnects. They allow for threads and sockets that are just closing.
    limits = {
        "objects": 45,
        "blocks": 1500,
        "resident bytes": 16_000_000,
        "call depth": 10,
        "threads": 3,
        "descriptors": 3,
    }
    assert not {name: amount for name, amount in growth.items() if amount > limits[name]}


@each_kind("tcp", "tls", "unix", "sentinel", "cluster")
def test_a_dropped_client_is_collected(run: Run, at: Endpoints, kind: Kind, key: str) -> None:
    async def main() -> None:
        # An asyncio cluster client has a connect hook only if it reads from replicas.
        options: Any = {"read_from_replicas": True} if str(kind) == "valkey-async-cluster" else {}
        async with kind.opened(at, **options) as client:
            await kind.lock_once(client, key)
        reference = weakref.ref(getattr(client, "connection_pool", client))
        del client

        def is_collected() -> bool:
            gc.collect()
            return reference() is None

        await aeventually(is_collected, 5)

    run(main)


@each_kind("cluster")
def test_a_reconnect_leaves_the_cluster_clients_connections_open(
    run: Run, at: Endpoints, kind: Kind, key: str
) -> None:
    async def main() -> None:
        async with kind.opened(at) as client:
            await kind.lock_once(client, key)
            pop = asyncio.ensure_future(
                asyncio.to_thread(client.blpop, "jobs", 20) if kind.is_sync else client.blpop("jobs", 20)
            )
            await aeventually(blocked)
            before = blocked()
            await disconnect()
            await kind.lock_once(client, key)
            after = blocked()
            admin.rpush("jobs", "job")
            assert (await pop)[1] == b"job"
            assert after == before

    def blocked() -> list[str]:
        return [each["id"] for each in admin.client_list() if "b" in each["flags"]]

    with kind.admin(at) as admin:
        run(main)


@pytest.mark.parametrize("library", ["redis", "valkey"])
@pytest.mark.parametrize("way", ["argument", "subclass"])
@pytest.mark.filterwarnings("ignore:.*read_from_replicas")
def test_the_connect_hook_of_a_sync_cluster_runs(at: Endpoints, library: str, way: str, key: str) -> None:
    kind = Kind(library, "cluster")

    def set_name(connection: Any) -> None:
        connection.send_command("CLIENT", "SETNAME", key)
        connection.read_response()

    class Subclass(kind.client_class):  # type: ignore[misc, name-defined]
        def on_connect(self, connection: Any) -> None:
            super().on_connect(connection)
            set_name(connection)

    options: Any = {f"{library}_connect_func": set_name} if way == "argument" else {}
    make = kind.client_class if way == "argument" else Subclass
    with make(HOST, at.cluster, read_from_replicas=True, **options) as client, kind.admin(at) as admin:
        known = {each["id"] for each in admin.client_list()}
        with kind.lock(client, key):
            (ours,) = [each for each in admin.client_list() if each["id"] not in known]
    assert ours["name"] == key
    assert "r" not in ours["flags"]  # READONLY


@pytest.mark.parametrize(
    "kind", [k for k in kinds("tcp", "sentinel", "cluster") if k.library == "redis"], ids=str
)
def test_streamed_credentials_add_one_hook(run: Run, at: Endpoints, kind: Kind, key: str) -> None:
    pytest.importorskip("redis.auth")  # redis-py 5.3
    from transport.test_secrets import PASSWORD, Streaming

    async def main() -> None:
        provider = Streaming()
        async with kind.opened(at, credential_provider=provider) as client:
            await resolved(client.get(key))
            before = snapshot(client)
            await kind.lock_once(client, key)
            hooked = snapshot(client)
            if str(kind) != "redis-async-cluster":  # its nodes get a subclass
                (path,) = changed(before, hooked)
                assert path.endswith(".re_auth_callback")
            await disconnect()
            known = {each["id"] for each in admin.client_list()}
            await kind.lock_once(client, key)
            assert not changed(hooked, snapshot(client))
            if provider._listener is not None:  # Sentinel clients do not subscribe to the provider
                await resolved(provider.renew())
                await aeventually(
                    lambda: (
                        {each["user"] for each in admin.client_list() if each["id"] not in known}
                        == {"second"}
                    )
                )

    with kind.admin(at) as admin:
        for user in "first", "second":
            admin.execute_command("ACL", "SETUSER", user, "on", f">{PASSWORD}", "~*", "&*", "+@all")
        run(main)


def test_a_closed_cluster_client_does_not_break_token_renewal(at: Endpoints, key: str) -> None:
    pytest.importorskip("redis.auth")
    from transport.test_secrets import PASSWORD, Streaming

    kind, provider = Kind("redis", "tcp"), Streaming()
    with Kind("redis", "cluster").client(at) as cluster, kind.lock(cluster, key):
        pass
    with kind.admin(at) as admin:
        for user in "first", "second":
            admin.execute_command("ACL", "SETUSER", user, "on", f">{PASSWORD}", "~*", "&*", "+@all")
    with kind.client(at, credential_provider=provider) as client, kind.lock(client, key):
        assert client.acl_whoami() == "first"
        provider.renew()
        assert client.acl_whoami() == "second"


def test_a_shared_retry_policy_is_unchanged(run: Run, at: Endpoints, key: str) -> None:
    class Counting(NoBackoff):
        calls = 0

        def compute(self, failures: int) -> float:
            self.calls += 1
            return 0

    backoff = Counting()
    retry = Retry(backoff, 3)

    class Sharing(redis.asyncio.Connection):
        def __init__(self, **options: Any) -> None:
            super().__init__(**options)
            self.retry = retry

    async def main() -> None:
        pool = redis.asyncio.ConnectionPool(connection_class=Sharing, host=HOST, port=at.tcp)
        async with Lock(redis.asyncio.Redis(connection_pool=pool), key):
            assert (retry._retries, backoff.calls) == (3, 0)

    run(main)


@pytest.mark.parametrize("method", ["acquire", "locked"])
def test_an_exception_being_handled_keeps_its_traceback(
    run: Run, at: Endpoints, key: str, method: str
) -> None:
    async def main() -> None:
        client = redis.asyncio.Redis.from_url(f"redis://nobody:wrong-password@{HOST}:{at.tcp}")
        with pytest.raises(redis.RedisError):
            await getattr(Lock(client, key), method)()
        await close(client)

    try:
        raise LookupError("raised by the application")
    except LookupError as error:
        run(main)
        assert error.__traceback__ is not None
