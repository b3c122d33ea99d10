"""Locks follow a cluster with one shard whose addresses fall silent, or pass to a successor or to another cluster."""

import asyncio
import contextlib
import itertools
import time
from unittest import mock

import pytest
import redis
import redis.asyncio
from support import pods
from support.clusters import call
from support.pods import ADVISED, SERVICE, forget, freeze, id_of, promote, thaw
from support.sites import FIRST, SECOND, both, on_site, renewed
from support.waiting import HANG_TIMEOUT, aeventually

from aioredlock_c import Lock, ReadWriteLock, _core, stats
from aioredlock_c._transport.cluster import NodeRoute
from aioredlock_c._transport.slot_map import SlotMap

pytestmark = pytest.mark.slow
site = pods.site

NODE = "webshop-redis-0.invalid"


def count(node, command):
    return node.admin().info("commandstats").get(f"cmdstat_{command}", {}).get("calls", 0)


async def disconnect(node):
    """End the lock connections, which no lock is using."""
    call(node, *"CLIENT KILL TYPE pubsub".split())
    await aeventually(lambda: all(each._link is None for each in _core._sessions()))


async def demote(primary, by):
    promote(by)
    await aeventually(lambda: "connected" in call(primary, "ROLE"), HANG_TIMEOUT)


# ---- addresses that do not reply ----


@on_site
async def test_the_startup_name_leads_on_when_all_known_nodes_are_silent(site):
    old = site.found_cluster()
    await site.connect(old, **ADVISED)
    await site.lock_on(old, FIRST)
    site.names[SERVICE] = new = site.add_replica(old)
    freeze(old)
    promote(new)
    await site.lock_on(new, FIRST)


@on_site
async def test_a_reload_follows_the_startup_name_away_from_a_removed_node(site):
    old = site.found_cluster()
    await site.connect(old, **ADVISED)
    await site.lock_on(old, FIRST)
    site.names[SERVICE] = new = site.add_replica(old)
    await demote(old, by=new)
    forget(old, by=new)
    call(old, "CLUSTER RESET")
    await site.lock_on(new, FIRST)


@on_site
async def test_a_replica_that_only_a_check_has_seen_is_asked(site):
    old = site.found_cluster()
    await site.connect(old)
    new = site.add_replica(old)
    await site.lock_on(old, FIRST)
    old.stop()
    promote(new)
    await site.lock_on(new, FIRST)


@on_site
async def test_a_reload_may_outlast_a_silent_startup_node(site, monkeypatch):
    old = site.found_cluster()
    site.clients = [
        each.RedisCluster(
            startup_nodes=[each.cluster.ClusterNode(host, old.port) for host in (old.host, "127.0.0.99")],
            password=site.password,
            **ADVISED,
        )
        for each in (redis.asyncio, redis)
    ]
    await site.lock_on(old, FIRST)
    monkeypatch.setattr("random.shuffle", lambda nodes: None)  # as before redis-py 8
    new = site.add_replica(old, host="127.0.0.99")
    freeze(old)
    promote(new)
    await site.lock_on(new, FIRST)


@on_site
async def test_a_silent_replica_does_not_hold_up_reconnects(site, request):
    primary = site.found_cluster()
    replica = site.add_replica(primary)
    await site.connect(primary, socket_timeout=10 * HANG_TIMEOUT)
    await site.lock_on(primary, FIRST)
    forget(replica, by=primary)
    freeze(replica)
    try:
        for _ in range(2):
            await disconnect(primary)
            await asyncio.wait_for(site.lock_on(primary, FIRST), HANG_TIMEOUT)
            request.getfixturevalue("no_concurrent_attempts")  # the next time, the replica is not asked
    finally:
        replica.stop()


@pytest.mark.mutual_exclusion
@on_site
async def test_a_replica_that_was_silent_is_still_asked_before_an_isolated_primary(site):
    old = site.found_cluster()
    new = site.add_replica(old)
    await site.connect(new, dynamic_startup_nodes=False)
    await site.lock_on(old, FIRST)
    freeze(new)
    await disconnect(old)
    await site.lock_on(old, FIRST)
    thaw(new)
    forget(new, by=old)  # like a partition between the nodes
    promote(new)
    await disconnect(old)
    await site.lock_on(new, FIRST)


@pytest.mark.mutual_exclusion
@pytest.mark.usefixtures("no_concurrent_attempts")
@on_site
async def test_an_isolated_primary_is_not_believed_after_a_reload_has_found_its_successor(site):
    old = site.found_cluster()
    await site.connect(old, dynamic_startup_nodes=False)
    await site.lock_on(old, FIRST)
    site.names[SERVICE] = new = site.add_replica(old)
    forget(new, by=old)  # like a partition between the nodes
    promote(new)
    call(old, *"ACL SETUSER default -cluster|slots".split())  # no known node can reply to the check
    await disconnect(old)
    await site.lock_on(new, FIRST)
    call(old, *"ACL SETUSER default +cluster|slots".split())
    await disconnect(new)
    await site.lock_on(new, FIRST)


@pytest.mark.parametrize("replica_is", ["known", "recreated"])
@on_site
async def test_holders_follow_the_successor_of_a_frozen_primary_without_a_reload(site, replica_is):
    """A reload would wait for the frozen primary forever."""
    old = site.found_cluster()
    new = site.add_replica(old)
    await site.connect(old, socket_timeout=None, dynamic_startup_nodes=False)
    holders = site.locks(SECOND, lease=120)
    assert all(await both(holders, "acquire"))
    if replica_is == "recreated":
        forget(new, by=old)
        new.stop()
        new = site.add_replica(old, host=new.host)
    else:
        call(new, *"ACL SETUSER default -cluster|nodes".split())
    await aeventually(lambda: len(call(new, "KEYS", f"{SECOND}*")) == 2)
    freeze(old)
    promote(new)
    await site.lock_on(new, FIRST)
    await both(holders, "release")


@pytest.mark.parametrize("name", [None, NODE])
@on_site
async def test_a_first_lock_finds_the_successor_of_a_frozen_primary_without_a_reload(site, name):
    old = site.found_cluster(name=name)
    new = site.add_replica(old, name=name and f"other-{name}")
    await site.connect(old, socket_timeout=None, dynamic_startup_nodes=False)
    freeze(old)
    promote(new)
    await site.lock_on(new, FIRST)


@pytest.mark.usefixtures("no_concurrent_attempts")
@on_site
async def test_a_silent_replica_causes_a_reload_only_if_the_primary_fails_too(site, monkeypatch):
    old = site.found_cluster()
    replica = site.add_replica(old)
    await site.connect(old, **ADVISED)
    await site.lock_on(old, FIRST)
    freeze(replica)
    await disconnect(old)
    with monkeypatch.context() as patch:
        for client in site.clients:
            patch.setattr(type(client.nodes_manager), "initialize", mock.Mock())
        await site.lock_on(old, FIRST)
        assert not any(client.nodes_manager.initialize.called for client in site.clients)
    site.names[SERVICE] = new = site.add_replica(old)
    old.stop()
    promote(new)
    await site.lock_on(new, FIRST)


@pytest.mark.usefixtures("no_concurrent_attempts")
@on_site
async def test_only_the_first_connection_asks_for_the_node_ids(site):
    primary = site.found_cluster()
    await site.connect(primary)
    before = count(primary, "cluster|slots")
    for connections in 2, 4:  # a reconnect has one query too, which checks the slots
        await site.lock_on(primary, FIRST)
        assert count(primary, "cluster|slots") - before == connections
        await disconnect(primary)


# ---- stalls of clients without a socket_timeout ----


@pytest.fixture
def checked(monkeypatch):
    """Shortens the wait for silent nodes, and lists the client of each check that has ended."""

    async def check(slot_map, client, *rest, original=SlotMap.check):
        try:
            await original(slot_map, client, *rest)
        finally:
            clients.append(client)

    clients = []
    monkeypatch.setattr(NodeRoute, "reply_timeout", 1.0)
    monkeypatch.setattr(SlotMap, "check", check)
    return clients


@pytest.mark.parametrize(("replicas", "name"), [(0, None), (0, NODE), (1, None)])
@on_site
async def test_a_stall_of_all_startup_nodes_causes_no_reload(site, checked, monkeypatch, replicas, name):
    """With valkey-py, or redis-py before 7.2, that reload can leave an asyncio client without startup nodes."""
    primary = site.found_cluster(name=name)
    others = [site.add_replica(primary) for _ in range(replicas)]
    await site.connect(primary, socket_timeout=None, socket_connect_timeout=None)
    await site.lock_on(primary, FIRST)
    for client in site.clients:
        monkeypatch.setattr(type(client.nodes_manager), "initialize", mock.Mock())

    def has_been_checked_repeatedly():
        assert not any(client.nodes_manager.initialize.called for client in site.clients)
        return all(checked.count(client) >= 3 for client in site.clients)

    with contextlib.ExitStack() as stack:
        for replica in others:
            freeze(replica)
            stack.callback(thaw, replica)
        await lock_during_a_stall(site, primary, until=has_been_checked_repeatedly)


@pytest.mark.usefixtures("checked")
@on_site
async def test_a_startup_name_is_asked_although_it_has_led_to_the_silent_node(site):
    old = site.found_cluster()
    await site.connect(old, socket_timeout=None, dynamic_startup_nodes=False)
    await site.lock_on(old, FIRST)
    site.names[SERVICE] = new = site.add_replica(old)
    freeze(old)
    promote(new)
    await site.lock_on(new, FIRST)


@pytest.mark.usefixtures("checked")
@on_site
async def test_one_silent_startup_node_does_not_prevent_a_reload(site):
    site.names[SERVICE] = old = site.found_cluster()
    options = {"password": site.password, "socket_timeout": None, "dynamic_startup_nodes": False}
    site.clients = [
        each.RedisCluster(
            startup_nodes=[each.cluster.ClusterNode(host, old.port) for host in (SERVICE, old.host)],
            **options,
        )
        for each in (redis.asyncio, redis)
    ]
    await site.lock_on(old, FIRST)
    site.names[SERVICE] = new = site.add_replica(old)
    freeze(old)
    promote(new)
    with mock.patch("random.shuffle"):  # a reload that began with the silent node would never end
        await site.lock_on(new, FIRST)


@pytest.mark.skipif(redis.VERSION < (8, 2, 1), reason="earlier reloads ask only the startup nodes")
@pytest.mark.usefixtures("checked")
@on_site
async def test_a_reload_gets_past_the_silent_startup_node_to_one_that_has_replied(site):
    """Locks do not believe the successor, which has joined after their first check and has forgotten the old node."""
    old = site.found_cluster()
    options = {"password": site.password, "dynamic_startup_nodes": False}
    site.clients = [each.RedisCluster(*old.address, **options) for each in (redis.asyncio, redis)]
    await site.lock_on(old, FIRST)
    await disconnect(old)
    new = site.add_replica(old)
    await site.clients[0].nodes_manager.initialize()
    site.clients[1].nodes_manager.initialize()
    old_id = id_of(old)
    freeze(old)
    promote(new)
    call(new, "CLUSTER FORGET", old_id)
    await site.lock_on(new, FIRST, blocking_timeout=2 * HANG_TIMEOUT)


@on_site
async def test_a_startup_node_that_was_silent_before_its_failover_is_asked_after_a_failback(site, checked):
    """Checks never get as far as a former primary while a replica is silent."""
    first = site.found_cluster()
    second, replica = site.add_replica(first), site.add_replica(first)
    options = {"password": site.password, "socket_timeout": None, "dynamic_startup_nodes": False}
    site.clients = [each.RedisCluster(*first.address, **options) for each in (redis.asyncio, redis)]
    await site.lock_on(first, FIRST)
    await disconnect(first)
    for node in first, second, replica:
        freeze(node)
    locking = asyncio.create_task(site.lock_on(second, FIRST, blocking_timeout=2 * HANG_TIMEOUT))
    await aeventually(lambda: all(checked.count(client) >= 3 for client in site.clients), HANG_TIMEOUT)
    thaw(second)
    promote(second)
    await locking
    await disconnect(second)
    thaw(first)
    await aeventually(lambda: "connected" in call(first, "ROLE"), HANG_TIMEOUT)
    freeze(second)
    promote(first)
    await site.lock_on(first, FIRST)


# ---- an address that serves another cluster ----


async def cluster_and_stranger(site, password=None, **options):
    """Return a primary, and the node of another cluster that the clients take for its replica."""
    primary = site.found_cluster()
    replica = site.add_replica(primary)
    await site.connect(primary, **options)
    await site.lock_on(primary, FIRST)
    forget(replica, by=primary)
    replica.stop()
    return primary, site.found_cluster(host=replica.host, password=password)


async def lock_during_a_stall(site, primary, until):
    await disconnect(primary)
    freeze(primary)
    locking = asyncio.create_task(site.lock_on(primary, FIRST, blocking_timeout=2 * HANG_TIMEOUT))
    try:
        await aeventually(until, HANG_TIMEOUT)
    finally:
        thaw(primary)
    await locking


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("dynamic", [False, True])
@on_site
async def test_a_short_stall_does_not_lead_locks_to_another_cluster(site, dynamic, monkeypatch):
    primary, stranger = await cluster_and_stranger(site, socket_timeout=120, dynamic_startup_nodes=dynamic)
    monkeypatch.setattr("random.shuffle", list.reverse)  # a reload would begin with the stranger
    call(stranger, "CLIENT PAUSE", 60_000, "WRITE")

    def has_been_asked_repeatedly():
        assert not any(each["cmd"] == "eval" for each in stranger.admin().client_list())
        return count(stranger, "cluster|slots") >= 6

    await lock_during_a_stall(site, primary, until=has_been_asked_repeatedly)


@pytest.mark.parametrize(("is_sync", "version"), [(False, "8.2.1"), (True, "8.2.0"), (True, "99.99.99")])
@on_site
async def test_a_reply_of_another_cluster_causes_no_reload_that_would_wait_for_a_stall(
    site, checked, monkeypatch, is_sync, version
):
    """Such a reload can close connections that the application is using."""
    monkeypatch.setattr(redis, "__version__", version)
    primary, stranger = await cluster_and_stranger(site, socket_timeout=None, dynamic_startup_nodes=False)
    monkeypatch.setattr("aioredlock_c._clients.cluster.startup_addresses", lambda _: {primary.address})
    client = site.clients[is_sync]
    monkeypatch.setattr(type(client.nodes_manager), "initialize", reload := mock.Mock())
    await lock_during_a_stall(site, primary, until=lambda: reload.called or checked.count(client) >= 3)
    assert count(stranger, "cluster|slots") and not reload.called


@pytest.mark.mutual_exclusion
@on_site
async def test_a_former_primary_does_not_lead_locks_to_the_cluster_that_it_has_joined(site):
    old, stranger = site.found_cluster(), site.found_cluster()
    await site.connect(old, dynamic_startup_nodes=False)
    await site.lock_on(old, FIRST)
    await disconnect(old)
    site.names[SERVICE] = new = site.add_replica(old)
    await demote(old, by=new)
    forget(old, by=new)
    call(old, "CLUSTER RESET")  # it keeps its ID
    call(old, "CLUSTER MEET", *stranger.address)
    await aeventually(lambda: call(old, "CLUSTER SLOTS"), HANG_TIMEOUT)
    await site.lock_on(new, FIRST)


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("dynamic", [False, True])
@on_site
async def test_another_password_keeps_locks_from_another_cluster_in_a_long_stall(site, dynamic):
    options = {"socket_timeout": 1, "dynamic_startup_nodes": dynamic}
    primary, stranger = await cluster_and_stranger(site, password="another", **options)

    def has_refused_checks_and_reloads():
        return sum(each["count"] for each in stranger.admin().acl_log()) >= 12

    await lock_during_a_stall(site, primary, until=has_refused_checks_and_reloads)
    assert not count(stranger, "eval")


# ---- host names ----


@pytest.mark.wall_clock
@pytest.mark.parametrize("habit", ["holder", "waiter", "reader"])
@on_site
async def test_a_successor_takes_over_the_host_name(site, habit):
    """Without channels, no subscription ends when the old node loses its slots."""

    async def use():
        if habit == "holder":
            await renewed(holders)
        elif habit == "waiter":
            await site.lock_on(new, FIRST)
        else:
            async with ReadWriteLock(site.clients[0], "book", blocking_timeout=2).read:
                pass

    old = site.found_cluster(name=NODE)
    new = site.add_replica(old, name=NODE)
    call(old, *"ACL SETUSER default resetchannels".split())
    await site.connect(old)
    holders = site.locks(SECOND, lease=12 if habit == "holder" else 600)
    assert all(await both(holders, "acquire"))
    await aeventually(lambda: len(call(new, "KEYS", f"{SECOND}*")) == 2)
    await demote(old, by=new)
    site.names[NODE] = new
    deadline = time.monotonic() + HANG_TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(redis.RedisError):
            await use()
            break
    await use()
    assert stats(site.clients[0])["reconnects"] == 1


@on_site
async def test_a_host_name_that_lags_causes_one_reconnect_a_second(site):
    old = site.found_cluster(name=NODE)
    new = site.add_replica(old, name=NODE)
    await site.connect(old)
    await demote(old, by=new)
    began = time.monotonic()
    while stats(site.clients[0])["reconnects"] < 2:
        assert time.monotonic() < began + HANG_TIMEOUT
        with pytest.raises(redis.exceptions.MovedError):
            await site.locks(FIRST)[0].acquire()
    assert time.monotonic() - began >= 2


@on_site
async def test_a_connection_leaves_the_startup_name_when_a_cancelled_attempt_finds_the_primary(site):
    """Before Python 3.12, the client can swallow a cancellation."""

    async def initialize():
        if next(calls):
            raise redis.TimeoutError
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await may_load.wait()
        await type(client).initialize(client)

    site.names[SERVICE] = primary = site.found_cluster()
    client = redis.asyncio.RedisCluster(SERVICE, primary.port, password=site.password, socket_timeout=60)
    site.clients, calls, may_load = [client], itertools.count(), asyncio.Event()
    with mock.patch.object(client, "initialize", initialize):
        async with Lock(client, "job") as lock:
            session = lock._arl_hold.session
            assert session._link.address == (SERVICE, primary.port)
            may_load.set()
            await aeventually(lambda: session._link and session._link.address == primary.address)


@on_site
async def test_a_client_that_translates_host_names_decides_where_locks_go(site, monkeypatch):
    old = site.found_cluster(name=NODE)
    new = site.add_replica(old, name=f"other-{NODE}")
    hosts = {name: site.names.pop(name).host for name in list(site.names)}
    for kind in redis.cluster.ClusterNode, redis.asyncio.cluster.ClusterNode:

        def translate(node, host, *rest, create=kind.__init__, **options):
            create(node, hosts.get(host, host), *rest, **options)

        monkeypatch.setattr(kind, "__init__", translate)
    await site.connect(old)
    await site.lock_on(old, FIRST)
    old.stop()
    promote(new)
    await site.lock_on(new, FIRST)


@on_site
async def test_locks_follow_a_failover_although_the_client_cannot_remap_a_new_replica(site):
    old = site.found_cluster()
    new = site.add_replica(old)
    known = {each.address: each.address for each in (old, new)}
    await site.connect(old, address_remap=lambda address: known[address])
    await site.lock_on(old, FIRST)
    old.stop()
    promote(new)
    site.add_replica(new)
    await site.lock_on(new, FIRST)


@on_site
async def test_a_redirect_is_followed_although_the_password_begins_like_its_host(site):
    site.password = "webshop-example"
    old = site.found_cluster(name=NODE)
    new = site.add_replica(old, name="webshop-redis-1.invalid")
    await site.connect(old)
    await demote(old, by=new)
    call(old, *"ACL SETUSER default resetchannels".split())
    await site.lock_on(new, FIRST)
