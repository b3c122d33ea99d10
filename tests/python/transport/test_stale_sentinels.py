"""A sentinel that was recreated from its original configuration names a former primary, and never learns better."""

import contextlib
import socket
import sys

import pytest
import redis
import redis.asyncio
from support.clusters import call
from support.forms import done, in_form
from support.scripted_server import ScriptedServer
from support.sentinels import NAME, subscribed_to
from support.servers import HOST, free_port, start_server
from support.waiting import HANG_TIMEOUT, aeventually, eventually

from aioredlock_c import stats
from aioredlock_c._transport.resp import packed

pytestmark = pytest.mark.slow


@pytest.fixture
def start(any_server):
    """Starts a server, or with `monitors` a sentinel of the server on that port."""

    def start(*options, monitors=None, **settings):
        if monitors is not None:
            options, settings["config"] = ["--sentinel"], f"sentinel monitor {NAME} {HOST} {monitors} 2\n"
        server = start_server(any_server.kind, *options, **settings)
        stack.callback(server.stop)
        return server

    with contextlib.ExitStack() as stack:
        yield start


def wait_for_state(sentinel, condition):
    eventually(lambda: condition(sentinel.admin().sentinel_master(NAME)), HANG_TIMEOUT)


def informed_sentinel(start, primary, **settings):
    """Return a sentinel that knows the primary and a peer. That peer has stopped, and cannot bring news."""
    peer = start(monitors=primary.port)
    sentinel = start(monitors=primary.port, **settings)
    wait_for_state(sentinel, lambda state: state["num-other-sentinels"] and state["runid"])
    peer.stop()
    return sentinel


def client_of(form, *addresses, **options):
    return (redis if form.threaded else redis.asyncio).Sentinel(addresses, **options).master_for(NAME)


@pytest.mark.parametrize("former_primary", ["gone", "a replica"])
@in_form
async def test_a_stale_sentinel_is_skipped(form, start, former_primary):
    if former_primary == "gone":
        stale = start(monitors=free_port())
    else:
        stale = start(monitors=start("--replicaof", HOST, str(free_port())).port)
        wait_for_state(stale, lambda state: state["role-reported"] == "slave")
    informed = informed_sentinel(start, start())
    client = client_of(form, stale.address, informed.address)
    async with form.block(form.Lock(client, "job", blocking=False)):
        await subscribed_to(informed)
        informed.admin().client_kill_filter(_type="pubsub")  # the stale one is next
        await subscribed_to(informed)
    assert not stats(client)["reconnects"]


@pytest.mark.parametrize("position", [0, 1])
@in_form
async def test_a_sentinel_is_judged_by_the_state_of_our_service(form, start, position):
    """It is stale for our service, but not for another. A real sentinel lists them in an arbitrary order."""

    def script(asked):
        if asked.words[1] == b"MASTERS":
            return b"*2\r\n" + b"".join(services)
        return packed(*former.address)

    primary, former = start(), start()
    services = [packed("name", "another", "num-other-sentinels", 2)]
    services.insert(position, packed("name", NAME, "num-other-sentinels", 0, "runid", "", "info-refresh", 0))
    informed = start(monitors=primary.port)
    wait_for_state(informed, lambda state: state["runid"])
    with ScriptedServer(script, queue=True) as stale:
        client = client_of(form, (HOST, stale.port), informed.address)
        async with form.block(form.Lock(client, "job", blocking_timeout=HANG_TIMEOUT)):
            assert stale.of("SENTINEL")
            assert primary.admin().exists("job")


@pytest.mark.skipif(sys.platform != "linux", reason="needs a further loopback address")
@in_form
async def test_a_stale_sentinel_behind_a_shared_host_name_is_not_preferred(form, start, monkeypatch):
    def getaddrinfo(name, *rest, **options):
        hosts = [name] if name != "sentinels.invalid" else orders.pop() if orders else [HOST, stale.host]
        return [each for host in hosts for each in resolve(host, *rest, **options)]

    informed = informed_sentinel(start, start())
    stale = start(monitors=free_port(), address=("127.0.0.2", informed.port))
    resolve, orders = socket.getaddrinfo, [[stale.host, HOST]]
    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    client = client_of(form, ("sentinels.invalid", informed.port))
    async with form.block(form.Lock(client, "job", blocking_timeout=HANG_TIMEOUT)):
        await subscribed_to(informed)


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("is_reset", [False, True])
@in_form
async def test_a_primary_that_is_down_does_not_lead_to_the_next_sentinel(form, start, is_reset):
    primary, former = start(), start()
    informed, partitioned = informed_sentinel(start, primary), start(monitors=former.port)
    call(informed, "SENTINEL SET", NAME, "down-after-milliseconds", 100)
    primary.stop()
    await aeventually(lambda: informed.admin().sentinel_master(NAME)["is_sdown"])
    if is_reset:
        call(informed, "SENTINEL RESET", NAME)
    lock = form.Lock(client_of(form, informed.address, partitioned.address, socket_timeout=60), "job")
    with pytest.raises(redis.ConnectionError):
        await done(lock.acquire(blocking_timeout=2))


@pytest.mark.parametrize(("running", "stopped"), [(1, 0), (2, 0), (2, 1)])
@in_form
async def test_locks_work_if_no_sentinel_can_reach_the_primary(form, start, running, stopped):
    primary = start(password="sesame")  # which the sentinels lack
    addresses = [start(monitors=primary.port).address for _ in range(running)]
    addresses += [(HOST, free_port())] * stopped
    async with form.block(form.Lock(client_of(form, *addresses, password="sesame"), "job", blocking=False)):
        assert primary.admin().exists("job")


@in_form
async def test_locks_do_not_need_the_permission_to_list_the_services(form, start):
    sentinel = start(monitors=start().port)
    call(sentinel, *"ACL SETUSER default -sentinel +sentinel|get-master-addr-by-name".split())
    async with form.block(form.Lock(client_of(form, sentinel.address), "job", blocking=False)):
        await subscribed_to(sentinel)
