"""A connection attempt to a frozen server does not win after a host name or Sentinel has led to another one."""

import asyncio
import contextlib
import itertools
import socket
import sys
import threading
from types import SimpleNamespace

import pytest
import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.retry import Retry
from support.client_kinds import close
from support.forms import done, in_form
from support.proxy import Proxy
from support.scripted_server import ScriptedServer
from support.sentinels import NAME, SUBSCRIBED
from support.servers import HOST
from support.waiting import HANG_TIMEOUT, aeventually, eventually

from aioredlock_c import Lock, _core, sync
from aioredlock_c._session.connector import Connector
from aioredlock_c._transport.base import Route
from aioredlock_c._transport.resp import packed

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="needs further loopback addresses"),
]

HOST_NAME = "locks.invalid"


@pytest.fixture
def proxies(any_server):
    """Three addresses with the same port, which reply to nothing until they are resumed."""
    with contextlib.ExitStack() as stack:
        found = [Proxy(any_server.host, any_server.port) for _ in range(3)]
        for number, proxy in enumerate(found, 1):
            proxy.host, proxy.port = f"127.0.0.{number}", found[0].port
            stack.enter_context(proxy).pause()
        yield found


@pytest.fixture
def resolve_to(monkeypatch):
    """Makes HOST_NAME lead to each of some hosts in turn."""
    resolve = socket.getaddrinfo

    def assign(*hosts):
        turns = itertools.cycle(hosts)

        def getaddrinfo(name, *rest, **options):
            return resolve(next(turns) if name == HOST_NAME else name, *rest, **options)

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

    return assign


def start_locking(form, client, key):
    lock = form.Lock(client, key, blocking=False, thread_local=False)

    async def lock_once():
        assert await form.elsewhere(lock.acquire)
        await done(lock.release())

    return asyncio.create_task(lock_once())


async def assert_new_server_wins(locking, old, *new):
    old.resume()
    await aeventually(lambda: locking.done() or not old.live, HANG_TIMEOUT)
    for proxy in new:
        proxy.resume()
    await locking
    assert not old.of("TRY")


@pytest.mark.parametrize("new_addresses", [1, 2])
@in_form
async def test_a_host_name_moves(form, proxies, resolve_to, key, new_addresses):
    old, *new = proxies[: 1 + new_addresses]
    resolve_to(old.host)
    locking = start_locking(form, form.client(host=HOST_NAME, port=old.port, socket_timeout=50), key)
    await aeventually(lambda: old.live)
    resolve_to(*(proxy.host for proxy in new))
    await aeventually(lambda: all(proxy.live for proxy in new), HANG_TIMEOUT)
    await assert_new_server_wins(locking, old, *new)


@pytest.mark.parametrize("addresses", [3, 200])
@in_form
async def test_a_name_that_lists_one_address_at_a_time_has_not_moved(
    form, proxies, resolve_to, key, addresses
):
    first, second, _ = proxies
    resolve_to(*(f"127.0.0.{number + 1}" for number in range(addresses)))
    locking = start_locking(form, form.client(host=HOST_NAME, port=first.port, socket_timeout=50), key)
    await aeventually(lambda: second.live)
    first.refuse()  # so only the first connection can succeed
    first.resume()
    await locking
    assert first.of("TRY")


def test_the_watchdog_thread_follows_a_host_name(proxies, resolve_to, key, monkeypatch):
    monkeypatch.setenv("AIOREDLOCK_NATIVE_RENEWAL", "0")
    of_loop, old, new = proxies

    async def main():
        client = redis.asyncio.Redis(host=HOST_NAME, port=old.port, socket_timeout=50)
        resolve_to(of_loop.host)
        of_loop.resume()
        async with Lock(client, key, lease=15):  # this block never lets the loop run
            resolve_to(old.host)
            eventually(lambda: old.live, HANG_TIMEOUT)
            resolve_to(new.host)
            eventually(lambda: new.live)
            old.resume()
            eventually(lambda: old.of("RENEW") or not old.live)
            new.resume()
            assert not old.of("RENEW")
            eventually(lambda: new.of("RENEW"))
        await close(client)

    asyncio.run(main())


@in_form
async def test_sentinel_names_another_primary(form, proxies, key):
    old, new, _ = proxies
    primary = old

    def answer(asked):
        return packed(primary.host, primary.port)

    with ScriptedServer(answer, queue=True) as sentinel:
        sentinel.greetings["SUBSCRIBE"] = SUBSCRIBED
        manager = (redis if form.threaded else redis.asyncio).Sentinel([(HOST, sentinel.port)])
        client = manager.master_for(NAME, socket_timeout=50)
        locking = start_locking(form, client, key)
        await aeventually(lambda: old.live)
        primary = new
        await aeventually(lambda: new.live)
        await assert_new_server_wins(locking, old, new)
        await close(client)


@in_form
async def test_only_an_override_of_discover_master_knows_the_primary(form, proxies, key):
    old, new, _ = proxies
    primary = old

    class Directory((redis if form.threaded else redis.asyncio).Sentinel):
        discover_master = form.function(lambda self, name: (primary.host, primary.port))

    client = Directory([]).master_for(NAME, socket_timeout=50)
    old.resume()
    await start_locking(form, client, key)  # a first connection would also call the override to verify it
    old.cut()
    await aeventually(lambda: not old.live and not any(each._link for each in _core._sessions()))
    old.requests.clear()
    old.pause()
    locking = start_locking(form, client, key)
    await aeventually(lambda: old.live)
    primary = new
    await aeventually(lambda: new.live)
    await assert_new_server_wins(locking, old, new)
    await close(client)


def test_an_override_of_discover_master_ends_while_the_sentinels_are_silent(proxies, key):
    """Nothing else would end the thread that each attempt starts for it."""
    has_ended = threading.Event()

    class Translating(redis.Sentinel):
        def discover_master(self, name):
            try:
                return super().discover_master(name)
            finally:
                has_ended.set()

    settings = {"socket_timeout": None, "retry": Retry(NoBackoff(), 0)}
    manager = Translating([(proxies[0].host, proxies[0].port)], sentinel_kwargs=settings)
    with pytest.raises(redis.ConnectionError):
        sync.Lock(manager.master_for(NAME), key).acquire(blocking_timeout=8)
    assert has_ended.wait(HANG_TIMEOUT)
    assert manager.sentinels[0].connection_pool.connection_kwargs["socket_timeout"] is None


def test_attempts_that_hang_delay_the_next_by_four_seconds_at_most(monkeypatch):
    now, starts = [1000.0], []

    async def attempt():
        starts.append(now[0])
        if len(starts) < 7:
            await asyncio.Event().wait()

    async def wait(seconds):
        await asyncio.sleep(0)
        now[0] += seconds

    async def main():
        connector = Connector(Route(), attempt, lambda: 1.0)
        connector._wait = wait
        await connector.connect(0)
        connector.close()

    monkeypatch.setattr("aioredlock_c._session.connector.clock", SimpleNamespace(monotonic=lambda: now[0]))
    asyncio.run(main())
    assert [later - earlier for earlier, later in itertools.pairwise(starts)] == [1, 2, 4, 4, 4, 4]
