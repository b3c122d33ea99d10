"""An acquisition uses the client to which a proxy led when its caller began it. Queries follow the proxy."""

import asyncio
import contextlib
import functools
from types import SimpleNamespace
from unittest import mock

import pytest
import redis
import redis.asyncio
import valkey
import valkey.asyncio
import wrapt
from django.utils.functional import SimpleLazyObject
from fakeredis import FakeAsyncRedis, FakeRedis, FakeServer
from flask import Flask
from flask_redis import FlaskRedis
from support.client_proxies import ContextProxy, Prefixing, ThreadProxy, derived_proxy
from support.exclusion import assert_exclusive
from support.forms import done
from support.servers import HOST
from werkzeug.local import LocalProxy

from aioredlock_c import (
    LockError,
    LockNotAcquiredError,
    Relay,
    aclose,
    protect_locks,
    stats,
    testing,
    watch_locks,
)
from contract.actors import Actor, Block
from contract.holder import finished
from contract.scene import Scene, for_all_of, for_each, until
from contract.subjects import CLASSES, LONG_LEASE, SELECTED, THREADS

OTHER_DB = 9
LOCKS = [subject for subject in CLASSES if subject.export == "Lock"]
SEMAPHORES = [subject for subject in CLASSES if subject.export == "Semaphore"]


@contextlib.asynccontextmanager
async def request(subject, proxy, client):
    """Yield a task or thread in which the proxy leads to the client."""
    actor = Actor(subject.threaded)
    await actor.run(proxy.lead_to, client)
    yield actor
    await actor.end()


def create(scene, client, **options):
    """Create the subject's lock. The decorator gets a function, as it would at import."""
    given = (lambda: client) if scene.subject.is_decorator else client
    return scene.subject.create(given, scene.name, **options)


def use(scene, lock, body=lambda handle: None):
    """Run a plain function under the lock. Await the result in the asyncio form."""

    async def async_body(handle):
        return body(handle)

    subject = scene.subject
    return subject.call(lock, body) if subject.threaded else subject.acall(lock, async_body)


async def assert_takes_turns(scene, proxy, given=None, client=None):
    """Check that a request waits for each rival, and then holds keys beside those of the scene."""
    client = client or scene.client
    async with request(scene.subject, proxy, client) as actor:
        for kind in scene.subject.rivals:
            rival = await scene.rival(kind).entered()
            impatient = await actor.run(lambda: create(scene, given or proxy, blocking_timeout=0))
            with pytest.raises(LockNotAcquiredError):
                await actor.run(use, scene, impatient, lambda _: assert_exclusive(False))
            block = actor.start(lambda: use(scene, create(scene, given or proxy), lambda _: scene.keys()))
            await until(lambda: stats(scene.client)["queued_now"] or block.done())  # noqa: B023
            assert_exclusive(not block.done() or block.exception(), "a waiter has entered")
            await rival.leave()
            assert await finished(block)


@for_each()
async def test_a_proxy_that_raises_outside_its_context(scene):
    await assert_takes_turns(scene, ContextProxy())


@for_each()
async def test_a_proxy_whose_default_is_another_database(scene):
    await assert_takes_turns(scene, ContextProxy(default=scene.new_client(db=OTHER_DB)))


@for_each(THREADS)
async def test_a_proxy_that_finds_its_client_by_the_thread(scene):
    await assert_takes_turns(scene, ThreadProxy())


@for_each()
@pytest.mark.slow
async def test_a_derived_proxy_that_raises_outside_its_context(scene):
    await assert_takes_turns(scene, derived_proxy(type(scene.client)))


@for_each()
async def test_a_derived_proxy_whose_default_is_another_database(scene):
    await assert_takes_turns(scene, derived_proxy(type(scene.client), default=scene.new_client(db=OTHER_DB)))


@for_each(CLASSES)
async def test_an_acquisition_keeps_the_pool_to_which_a_derived_proxy_led(scene):
    """After the proxy has moved on, the name in the other database is another lock."""
    proxy, elsewhere = derived_proxy(type(scene.client)), scene.new_client(db=OTHER_DB)
    proxy.lead_to(scene.client)
    lock = create(scene, proxy)
    handle = await done(lock.acquire())
    proxy.lead_to(elsewhere)
    assert not await done(lock.locked())
    assert await done(use(scene, create(scene, proxy), lambda _: stats(elsewhere)["held_now"])) == 1
    proxy.lead_to(None)
    assert scene.subject.kind in ("read", "multi") or await done((lock if handle is True else handle).fence())
    await done(lock.release())


@for_each(LOCKS)
async def test_a_derived_proxy_applies_its_own_prefix_and_not_that_of_its_client(scene):
    plain = type(scene.client)

    class Shop(plain):
        def evalsha(self, digest, count, key, *arguments):
            return super().evalsha(digest, count, f"shop:{key}", *arguments)

    shop = Shop(connection_pool=scene.client.connection_pool)
    for proxy, prefix in (derived_proxy(Shop, scene.client), "shop:"), (derived_proxy(plain, shop), ""):
        assert await done(use(scene, create(scene, proxy), lambda _: scene.keys())) == [prefix + scene.name]


@for_each(LOCKS)
async def test_a_derived_proxy_that_forwards_no_methods(scene):
    proxy = derived_proxy(type(scene.client), default=SimpleNamespace(**vars(scene.client)))
    assert await done(use(scene, create(scene, proxy), lambda _: scene.keys()))


@for_each(LOCKS)
async def test_a_later_patch_of_a_derived_proxy_applies_on_fakeredis(scene):
    fake = (FakeRedis if scene.subject.threaded else FakeAsyncRedis)(server=FakeServer())
    proxy = derived_proxy(type(scene.client), default=fake)
    await done(use(scene, create(scene, proxy)))
    with mock.patch.object(proxy, "execute_command", wraps=proxy.execute_command) as spy:
        await done(use(scene, create(scene, proxy)))
    assert any(call.args[0] == "SET" for call in spy.call_args_list)


@for_each(LOCKS)
async def test_a_subclass_with_its_own_pool_and_another_use_for_getattr_is_no_proxy(scene):
    """Behind a proxy, `fence()` would miss a patch that is made after the acquisition."""

    class WithSettings(type(scene.client)):
        def __getattr__(self, name):
            return getattr(SimpleNamespace(region="north"), name)

    client = WithSettings(connection_pool=scene.client.connection_pool)
    lock = create(scene, client)
    assert await done(lock.acquire())
    with mock.patch.object(client, "evalsha", side_effect=KeyError), pytest.raises(KeyError):
        await done(lock.fence())
    await done(lock.release())


@for_each(LOCKS)
async def test_a_derived_proxy_falls_back_to_its_commands_if_the_connections_are_unknown(scene):
    pool = scene.client.connection_pool
    pool.connection_class = functools.partial(pool.connection_class)
    proxy = derived_proxy(type(scene.client), default=scene.client)
    assert await done(use(scene, create(scene, proxy), lambda _: scene.keys()))
    assert stats(proxy)["released"] == 1


class Tracing:
    """Has methods of its own for commands, but leaves them unchanged."""

    def __init__(self, client):
        self.client = client

    def execute_command(self, *command, **options):
        return self.client.execute_command(*command, **options)

    def __getattr__(self, name):
        return getattr(self.client, name)


@for_each()
async def test_a_wrapper_around_a_proxy_and_behind_one(scene):
    proxy = ContextProxy(default=scene.new_client(db=OTHER_DB))
    await assert_takes_turns(scene, proxy, given=Tracing(proxy))
    await assert_takes_turns(scene, proxy, client=Tracing(scene.client))


@for_each()
async def test_a_subclass_that_finds_its_pool_in_the_context(scene):
    proxy = ContextProxy(default=scene.new_client(db=OTHER_DB))

    class TenantClient(type(scene.client)):
        connection_pool = property(lambda _: proxy.connection_pool, lambda _, pool: None)

    await assert_takes_turns(scene, proxy, given=TenantClient(connection_pool=scene.client.connection_pool))


@for_all_of(CLASSES)
@pytest.mark.slow
@pytest.mark.wall_clock
async def test_an_acquisition_stays_with_its_client_when_the_proxy_moves_on(scene):
    """The application replaces its client during the wait. Then the lock is renewed over a new connection."""
    network, subject = scene.use_proxy(), scene.subject
    clients, actor = [scene.client], Actor(subject.threaded)
    block = Block("stack", create(scene, LocalProxy(lambda: clients[-1]), lease=3), subject.threaded)
    rival = await scene.rival().entered()
    entering = actor.start(*block.enter)
    await until(lambda: stats(scene.client)["queued_now"])
    clients.append(scene.new_client(db=OTHER_DB))
    await rival.leave()
    handle = await finished(entering)
    network.cut()
    await until(lambda: stats(scene.client)["reconnects"])
    renewals = stats(scene.client)["renewals"]
    await until(lambda: stats(scene.client)["renewals"] > renewals)
    await actor.run(handle.ensure_held)
    assert subject.kind in ("read", "multi") or await actor.run(handle.fence) > 0
    await actor.run(*block.end)
    await actor.end()
    assert stats(clients[-1])["tries"] == 0


@for_each(CLASSES)
async def test_a_release_after_the_request_has_ended(scene):
    proxy = ContextProxy()
    async with request(scene.subject, proxy, scene.client) as actor:
        lock = await actor.run(create, scene, proxy)
        assert lock.redis is proxy

        async def acquire():
            return bool(await lock.acquire())

        # A semaphore creates its permit anew for the release if the caller has discarded it.
        assert await actor.run((lambda: bool(lock.acquire())) if scene.subject.threaded else acquire)
        await actor.run(proxy.lead_to, None)
        await actor.run(lock.release)
        with pytest.raises(LockError):
            await actor.run(lock.release)


@for_each(SEMAPHORES)
async def test_a_permit_has_the_proxy_of_its_semaphore(scene):
    proxy = ContextProxy()
    proxy.lead_to(scene.client)
    permit = await done(create(scene, proxy).acquire())
    assert permit.redis is proxy and await done(permit.owned())
    await done(permit.release())


@for_each([subject for subject in CLASSES if subject.kind != "redisson"])  # that has one holder at a time
async def test_an_object_that_requests_share_follows_the_proxy(scene):
    proxy, subject, elsewhere = ContextProxy(), scene.subject, scene.new_client(db=OTHER_DB)
    async with request(subject, proxy, scene.client) as first, request(subject, proxy, elsewhere) as second:
        lock = await first.run(create, scene, proxy)
        blocks = [Block("stack", lock, subject.threaded) for _ in range(2)]
        handle = await first.run(*blocks[0].enter)
        await second.run(*blocks[1].enter)
        await scene.assert_held()
        assert stats(scene.client)["held_now"] == stats(elsewhere)["held_now"] == 1
        await second.run(*blocks[1].end)
        await first.run(handle.ensure_held)
        await first.run(*blocks[0].end)
    assert stats(elsewhere)["released"] == 1


@for_each(CLASSES)
async def test_queries_and_stats_follow_the_proxy(scene):
    """One object has all permits of a semaphore, so it could answer without the server."""
    proxy, subject, elsewhere = ThreadProxy(), scene.subject, scene.new_client(db=OTHER_DB)
    await scene.release_spare_permits()
    proxy.lead_to(scene.client)
    lock = create(scene, proxy)
    for _ in range(subject.limit):
        assert await done(lock.acquire())
    for client, is_held in (elsewhere, False), (scene.client, True):
        proxy.lead_to(client)
        assert await done(lock.locked()) is is_held
        assert stats(proxy)["held_now"] == is_held * subject.limit
        assert subject.kind != "lock" or await done(lock.owned()) is is_held
    for _ in range(subject.limit):
        await done(lock.release())


@for_each([subject for subject in SELECTED if subject.export != "ReadWriteLock"])
async def test_protect_locks_follows_the_proxy(scene):
    proxy, protected = ContextProxy(), scene.new_client(db=OTHER_DB)
    proxy.lead_to(protected)
    protect_locks(proxy, replicas=0, grace=LONG_LEASE)
    assert stats(protected)["protected"]
    with pytest.raises(redis.ResponseError, match="grace period"):
        await done(use(scene, create(scene, proxy, blocking_timeout=0)))
    proxy.lead_to(scene.client)
    await done(use(scene, create(scene, proxy)))


@for_each()
async def test_watch_locks_observes_the_object_that_was_passed(scene):
    proxy, events = ContextProxy(), []
    proxy.lead_to(scene.client)
    stop_watching = watch_locks(events.append, proxy)
    try:
        await done(use(scene, create(scene, proxy)))
    finally:
        stop_watching()
    assert [event.outcome for event in events] == ["acquired", "released"]


class PrefixingByWrapt(wrapt.ObjectProxy):
    """Its `evalsha` claims to be the client's own method."""

    @property
    def evalsha(self):
        def prefixed(evalsha, _, arguments, options):
            return Prefixing(self.__wrapped__).evalsha(*arguments, **options)

        return wrapt.FunctionWrapper(self.__wrapped__.evalsha, prefixed)


@pytest.mark.parametrize("wrapper", [Prefixing, PrefixingByWrapt])
@pytest.mark.parametrize("subject", SELECTED, ids=str)
def test_a_wrapper_that_rewrites_keys_is_not_bypassed(store, subject, wrapper):
    async def main():
        async with Scene(subject, store, spare_permits=False) as scene:
            keys = await done(use(scene, create(scene, wrapper(scene.client)), lambda _: scene.keys()))
            assert keys and all(key.startswith("shop:") and key.count("shop:") == 1 for key in keys)

    asyncio.run(main())


@for_each()
async def test_objects_that_create_their_client_later(scene):
    provider = SimpleNamespace(from_url=lambda url: scene.client)
    extension = FlaskRedis.from_custom_provider(provider, Flask(__name__))
    for client in SimpleLazyObject(lambda: scene.client), extension:
        assert await done(use(scene, create(scene, client), lambda _: scene.keys()))


def new_relay(scene, **options):
    client = scene.new_client(threaded=True, **options)
    return Relay(lambda *command: asyncio.to_thread(client.execute_command, *command))


@for_each()
async def test_a_proxy_of_a_relay(scene):
    relay = new_relay(scene)
    assert await done(use(scene, create(scene, LocalProxy(lambda: relay)), lambda _: scene.keys()))


@for_each(LOCKS)
async def test_owned_follows_a_proxy_to_another_relay(scene):
    relays = [new_relay(scene)]
    lock = create(scene, LocalProxy(lambda: relays[-1]))
    assert await done(lock.acquire()) and await done(lock.owned())
    relays.append(new_relay(scene, db=OTHER_DB))
    assert not await done(lock.owned())
    await done(lock.release())


@for_each()
async def test_a_proxy_of_fakeredis(scene):
    proxy, server = ContextProxy(), FakeServer()
    proxy.lead_to((FakeRedis if scene.subject.threaded else FakeAsyncRedis)(server=server))
    assert await done(use(scene, create(scene, proxy), lambda _: FakeRedis(server=server).keys()))


@for_each()
async def test_a_patch_of_fakeredis_behind_a_proxy_applies_only_while_it_is_active(scene):
    fake = (FakeRedis if scene.subject.threaded else FakeAsyncRedis)(server=FakeServer())
    client = SimpleLazyObject(lambda: fake)
    for _ in range(2):  # the first patch precedes the lock connection
        with mock.patch.object(fake, "execute_command", wraps=fake.execute_command) as spy:
            await done(use(scene, create(scene, client)))
        assert any(call.args[0] == "SET" for call in spy.call_args_list)


@for_each()
async def test_a_subclass_with_its_own_pool_needs_no_connection_for_its_prefix(scene):
    pool = scene.client.connection_pool

    class TenantClient(type(scene.client)):
        connection_pool = property(lambda _: pool, lambda _, pool: None)

        def evalsha(self, digest, count, key, *arguments):
            return super().evalsha(digest, count, f"shop:{key}", *arguments)

    keys = await done(use(scene, create(scene, TenantClient(connection_pool=pool)), lambda _: scene.keys()))
    assert keys and all(key.startswith("shop:") for key in keys)
    assert not pool._available_connections


@for_each(LOCKS)
async def test_owned_asks_the_former_client_after_another_wrapper_was_assigned(scene):
    lock = create(scene, Tracing(scene.client))
    assert await done(lock.acquire())
    lock.redis = Tracing(scene.new_client(db=OTHER_DB))
    assert await done(lock.owned())
    await done(lock.release())


@for_each()
async def test_a_proxy_is_ignored_in_tests(scene):
    proxy = ContextProxy()
    proxy.lead_to(scene.client)
    with testing.server():
        assert await done(use(scene, create(scene, proxy), lambda _: scene.keys())) == []


@for_each(CLASSES)
async def test_errors_suit_the_library_of_a_subclass_with_its_own_pool(scene):
    library = valkey if scene.subject.threaded else valkey.asyncio
    pool = library.ConnectionPool(host=HOST, port=scene.port)

    class TenantClient(library.Valkey):
        connection_pool = property(lambda _: pool, lambda _, pool: None)

    lock = create(scene, TenantClient(connection_pool=pool))
    handle = await done(lock.acquire())
    await done(lock.release())
    with pytest.raises(valkey.exceptions.LockError):
        (lock if handle is True else handle).ensure_held()
    if not scene.subject.threaded:
        await aclose(lock.redis)
