"""TLS, Sentinel, Cluster, restricted users and key prefixes."""

import asyncio

import pytest
import redis.asyncio
from support import tls
from support.client_kinds import close
from support.client_proxies import ContextProxy, Prefixing
from support.clusters import call, running_cluster
from support.pages import acl_commands
from support.servers import HOST, running_server, start_server
from werkzeug.local import LocalProxy

from aioredlock_c import protect_locks, stats, sync
from contract.scene import Scene, prefixing_client
from contract.subjects import SELECTED

CREDENTIALS = {"username": "locks", "password": "password"}


def check_all(*servers, connect):
    """The subjects share the clients, because those for TLS and for a cluster are slow to create."""

    async def main():
        clients = for_threads, for_tasks, *others = [
            connect(module) for module in (redis, *[redis.asyncio] * 3)
        ]
        try:
            for subject in SELECTED:
                print(subject)  # shown after a failure
                own = for_threads if subject.threaded else for_tasks
                async with Scene(subject, *servers, clients=(own, *others)) as scene:
                    await scene.assert_takes_turns()
                    if not subject.is_decorator:
                        await scene.assert_knows_if_locked()
        finally:
            for client in clients:
                await close(client)

    asyncio.run(main())


def create_documented_user(server, cluster):
    for command in acl_commands(cluster):
        call(server, *command.split())
    call(server, "ACL SETUSER", "locks", "~redisson:nightly*", "~{redisson:nightly*")


def assert_nothing_denied(server):
    """A fallback could hide a missing permission. redis-py sends CLIENT subcommands and ignores their errors."""
    denied = {entry["object"] for entry in server.admin().acl_log(128)}
    assert not {name for name in denied if not name.startswith("client")}


def test_documented_acl_permissions(server_kind):
    with running_server(server_kind) as server:
        create_documented_user(server, cluster=False)
        check_all(server, connect=lambda module: module.Redis(host=HOST, port=server.port, **CREDENTIALS))
        assert_nothing_denied(server)


@pytest.mark.slow
def test_cluster_with_documented_acl_permissions(any_server):
    if any_server.kind == "redis6":
        pytest.skip("queues on a cluster need Redis 7")
    with running_cluster(any_server.kind) as cluster:
        for node in cluster.servers:
            call(node, "CONFIG SET", "cluster-node-timeout", 60_000)  # no failover on a busy machine
            create_documented_user(node, cluster=True)
            call(node, "ACL SETUSER", "locks", "-info")  # locks do not need it, only redis-py before 5.0.8
        port = cluster.primaries[0].port
        check_all(
            *cluster.primaries,
            connect=lambda module: module.RedisCluster(host=HOST, port=port, **CREDENTIALS),
        )
        for node in cluster.primaries:
            assert_nothing_denied(node)


@pytest.mark.slow
def test_cluster_client_behind_a_proxy(any_server):
    if any_server.kind == "redis6":
        pytest.skip("queues on a cluster need Redis 7")

    def connect(module):
        client = module.RedisCluster(host=HOST, port=cluster.primaries[0].port)
        return LocalProxy(lambda: client)

    with running_cluster(any_server.kind) as cluster:
        cluster.tolerate_stalls()
        check_all(*cluster.primaries, connect=connect)
        with redis.RedisCluster(host=HOST, port=cluster.primaries[0].port) as client:
            with pytest.raises(
                TypeError, match="must be a synchronous client"
            ):  # its prefix would be bypassed
                sync.Lock(Prefixing(client), "nightly")
            proxy = ContextProxy()
            proxy.lead_to(client)
            protect_locks(proxy, replicas=0)
            assert stats(client)["protected"]
            with pytest.raises(TypeError, match="cannot protect"):
                sync.Lock(proxy, "nightly").acquire(token="mine")


def test_sentinel(any_server):
    with running_server(any_server.kind) as server:
        config = f"sentinel monitor main {HOST} {server.port} 1\n"
        sentinel = start_server(server.kind, "--sentinel", config=config)
        try:
            check_all(
                server, connect=lambda module: module.Sentinel([(HOST, sentinel.port)]).master_for("main")
            )
        finally:
            sentinel.stop()


def test_tls(store, tmp_path, monkeypatch):
    proxy, authority = tls.relay(HOST, store.port, tmp_path)
    monkeypatch.setenv(
        "SSL_CERT_FILE", str(authority)
    )  # else each connection parses the system's certificates
    options = {"ssl": True, "ssl_ca_certs": str(authority), "ssl_check_hostname": True}
    with proxy:
        check_all(store, connect=lambda module: module.Redis(host=tls.NAME, port=proxy.port, **options))


def test_client_that_decodes_responses(store):
    check_all(
        store,
        connect=lambda module: module.Redis(host=HOST, port=store.port, decode_responses=True, protocol=2),
    )


def test_client_that_prefixes_keys(any_server):
    def connect(module):
        return prefixing_client(module, server.port, lambda: "shop:", **CREDENTIALS)

    with running_server(any_server.kind) as server:
        # The server denies every key that has no prefix, or has it twice.
        call(
            server,
            *"ACL SETUSER locks on >password +@all ~shop:nightly* ~shop:redisson:* allchannels".split(),
        )
        check_all(server, connect=connect)
        assert_nothing_denied(server)
