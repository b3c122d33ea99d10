"""Behind a real twemproxy, a dead shard stops only its own locks, and a wait outlasts a server that is not ready."""

import asyncio

import pytest
import redis
from support import fixtures
from support.forms import done, in_form
from support.servers import free_port, running_server
from support.twemproxy import CLIENT_OPTIONS, needs_twemproxy, running_twemproxy
from support.waiting import aeventually

pytestmark = [needs_twemproxy, pytest.mark.slow]
own_server = fixtures.own_server
each_kind_of_lock = pytest.mark.parametrize("options", [{}, {"timeout": 60}], ids=["renewed", "timed"])


@pytest.fixture
def shards(any_server):
    """Two servers, each with a name that the proxy stores there."""
    with running_server(any_server.kind) as live, running_server(any_server.kind) as doomed:
        with running_twemproxy(live, doomed) as port, redis.Redis(port=port, **CLIENT_OPTIONS) as client:
            for number in range(20):
                client.set(f"name-{number}", 1)
        found = [(each, each.admin().randomkey()) for each in (live, doomed)]
        for each, _ in found:
            each.admin().flushall()
        yield found


@each_kind_of_lock
@in_form
async def test_new_clients_use_the_live_shard_at_their_first_attempt(form, shards, options):
    (live, name), (dead, _) = shards
    dead.stop()
    with running_twemproxy(live, dead) as port:
        for _ in range(20):  # the key of each probe has a random shard
            lock = form.Lock(form.client(port=port, **CLIENT_OPTIONS), name, **options)
            assert await done(lock.acquire(blocking=False))
            await done(lock.release())


@each_kind_of_lock
@in_form
async def test_a_client_whose_first_lock_was_on_the_dead_shard(form, shards, options):
    (live, tag), (doomed, doomed_tag) = shards
    client = form.client(port=(port := free_port()), **CLIENT_OPTIONS)
    first = form.Lock(client, f"{{{doomed_tag}}}:job", **options)
    held = form.Lock(client, f"{{{tag}}}:held", **(options or {"lease": 60}))
    with running_twemproxy(live, doomed, port=port):
        async with form.block(first):
            pass
        assert await done(held.acquire())
    doomed.stop()
    with running_twemproxy(live, doomed, port=port):
        async with form.block(form.Lock(client, f"{{{tag}}}:job", blocking_timeout=30, **options)):
            await done(held.release())
        assert not live.admin().exists(held.name)
        with pytest.raises(redis.ResponseError, match="Connection refused"):
            await done(first.acquire(blocking_timeout=0.1))


@in_form
async def test_a_wait_outlasts_a_server_that_is_full(form, own_server, caplog):
    def lock_once():
        async def hold():
            async with lock:
                pass

        if not form.threaded:
            return hold()
        with lock:
            return None

    admin = own_server.admin()
    with running_twemproxy(own_server) as port:
        lock = form.Lock(form.client(port=port, **CLIENT_OPTIONS), "job", lease=60)
        admin.config_set("maxmemory", 1)
        for _ in range(10):  # wherever its time ends, a wait does not report the free lock as busy
            with pytest.raises(redis.ResponseError, match="Invalid argument"):
                await done(lock.acquire(blocking_timeout=0.1))
        lock = form.Lock(form.client(port=port, **CLIENT_OPTIONS), "job", lease=60)
        caplog.clear()
        waiter = form.elsewhere(lock_once)
        await aeventually(lambda: waiter.done() or "rejecting lock commands" in caplog.text, 30)
        admin.config_set("maxmemory", 0)
        await asyncio.wait_for(waiter, 30)
