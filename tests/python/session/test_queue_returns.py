"""A connection that has opened during a short fault gets the queue back. Others are not probed again."""

import asyncio
from unittest import mock

import pytest
from support import fixtures
from support.clusters import call
from support.forms import done, in_form
from support.scripted_server import GOOD, QUEUE, ScriptedServer
from support.waiting import HANG_TIMEOUT, aeventually

from aioredlock_c import Lock, aclose, stats
from aioredlock_c._session import queue_checks

pytestmark = pytest.mark.slow
own_server = fixtures.own_server


@pytest.fixture
def scheduled(monkeypatch):
    """The delays of the probes that were scheduled, each of which is shortened."""
    delays, backoff = [], queue_checks.backoff
    monkeypatch.setattr(queue_checks, "backoff", lambda *rule: delays.append(backoff(*rule)) or 0.05)
    return delays


def permit(server, rules):
    call(server, *f"ACL SETUSER locks {rules}".split())


def client_of(form, server, rules=""):
    permit(server, f"on >sesame ~* &* +@all {rules}")
    return form.client(port=server.port, username="locks", password="sesame")


async def reconnect_with(server, rules, scheduled):
    permit(server, rules)
    call(server, *"CLIENT KILL USER locks".split())
    await aeventually(lambda: len(scheduled) >= 2, HANG_TIMEOUT)


async def assert_waiter_is_queued(form, server, client):
    async with form.block(form.Lock(form.client(port=server.port), "shared")):
        waiter = form.Lock(client, "shared", thread_local=False)
        waiting = form.elsewhere(waiter.acquire)
        await aeventually(lambda: stats(client)["queued_now"], HANG_TIMEOUT)
    assert await waiting
    await done(waiter.release())


@pytest.mark.parametrize("gap", ["resetchannels", "-rpush", "resetkeys ~held"])
@in_form
async def test_the_queue_returns_after_a_gap_in_the_permissions(form, own_server, scheduled, gap):
    client = client_of(form, own_server)
    async with form.block(form.Lock(client, "held", lease=120)) as lock:
        await reconnect_with(own_server, gap, scheduled)
        reconnects = stats(client)["reconnects"]
        permit(own_server, "~* &* +@all")
        await aeventually(lambda: stats(client)["reconnects"] > reconnects)
        await assert_waiter_is_queued(form, own_server, client)
        assert lock.is_locked()


def test_the_queue_returns_to_a_later_session_of_the_client(aio, own_server):
    """A session also closes when it has been idle."""

    async def main(_):
        client = client_of(aio, own_server)
        async with Lock(client, "held"):
            pass
        await aclose(client)
        permit(own_server, "resetchannels")
        async with Lock(client, "held"):
            permit(own_server, "&*")
            await aeventually(lambda: stats(client)["reconnects"])
            await assert_waiter_is_queued(aio, own_server, client)

    aio.run(main)


@in_form
async def test_the_queue_returns_after_a_full_server_has_refused_the_first_subscription(form, scheduled):
    with ScriptedServer(lambda asked: GOOD[asked.verb], queue=True) as server:
        server.greetings["SUBSCRIBE"] = b"-OOM command not allowed when used memory > 'maxmemory'.\r\n"
        client = form.client(port=server.port)
        async with form.block(form.Lock(client, "held")):
            await aeventually(lambda: len(scheduled) >= 2)
            assert not stats(client)["reconnects"]
            server.greetings |= QUEUE
            await aeventually(lambda: stats(client)["reconnects"])


@in_form
async def test_a_holder_keeps_its_connection_while_probes_fail(form, own_server, scheduled):
    client = client_of(form, own_server)
    async with form.block(form.Lock(client, "held")):
        await reconnect_with(own_server, "resetchannels", scheduled)
        permit(own_server, "resetpass")  # no new connection is accepted
        before = len(scheduled)
        await aeventually(lambda: len(scheduled) > before)  # a probe may have authenticated already
        permit(own_server, "&*")
        await aeventually(lambda: len(scheduled) >= before + 8, HANG_TIMEOUT)
    assert scheduled[0] <= 1 and 30 <= max(scheduled) <= 60


@in_form
async def test_reconnects_back_off_if_only_spare_connections_get_the_queue(
    form, own_server, scheduled, monkeypatch
):
    """A balancer may alternate between servers with different permissions."""
    monkeypatch.setattr(queue_checks, "can_queue", mock.AsyncMock(return_value=2))
    async with form.block(form.Lock(client_of(form, own_server), "held")):
        await reconnect_with(own_server, "resetchannels", scheduled)
        await aeventually(lambda: max(scheduled) >= 30, HANG_TIMEOUT)


@pytest.mark.parametrize("missing", ["resetchannels", "-rpush"])
@in_form
async def test_a_user_who_never_had_the_queue_is_not_probed_again(form, own_server, scheduled, missing):
    async with form.block(form.Lock(client_of(form, own_server, missing), "held")):
        assert not scheduled


def test_a_server_that_has_gained_shards_is_not_probed_again(aio, scheduled):
    async def main(_):
        client = aio.client(port=server.port)
        for _ in range(2):
            async with Lock(client, "held"):
                server.greetings["HELLO"] = b"%1\r\n$4\r\nmode\r\n$7\r\ncluster\r\n"
            await aclose(client)
        assert not scheduled

    with ScriptedServer(lambda asked: GOOD[asked.verb], queue=True) as server:
        aio.run(main)


def test_no_call_fails_because_the_queue_returns(aio, own_server, scheduled):
    async def work(client, name):
        while not is_back:
            async with Lock(client, name, timeout=120, blocking=False) as lock:
                await lock.extend(1)

    async def main(_):
        nonlocal is_back
        client = client_of(aio, own_server)
        async with Lock(client, "held"):
            await reconnect_with(own_server, "resetchannels", scheduled)
            reconnects = stats(client)["reconnects"]
            working = asyncio.gather(*(work(client, f"job-{number}") for number in range(30)))
            permit(own_server, "&*")
            await aeventually(lambda: stats(client)["reconnects"] > reconnects, HANG_TIMEOUT)
            is_back = True
            await working

    is_back = False
    aio.run(main)
