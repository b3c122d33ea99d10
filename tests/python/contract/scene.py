"""What every test starts with: one subject, a fresh name, and a second client to compete with it."""

import asyncio
import contextlib
import functools
import inspect
import time
import traceback
import uuid

import pytest
import redis
import redis.asyncio
from support.client_kinds import close
from support.exclusion import assert_exclusive
from support.proxied import proxy_before
from support.servers import HOST

from aioredlock_c import LockLostError, LockNotAcquiredError, aclose, stats
from contract.holder import TIMEOUT, Holder, finished, in_thread, start_block
from contract.subjects import SELECTED

SHORT_LEASE = 2  # seconds; only for tests that are marked `wall_clock`


async def until(predicate, describe=lambda: "the condition did not become true"):
    """Poll less and less often, since many scenes may wait at once."""
    deadline, delay = time.monotonic() + TIMEOUT, 0.001
    while not predicate():
        assert time.monotonic() < deadline, describe()
        await asyncio.sleep(delay)
        delay = min(delay * 1.5, 0.1)


async def all_finished(blocks):
    await finished(asyncio.gather(*blocks), "some calls did not return")


def prefixing_client(module, port, get_prefix, **settings):
    """Return a client of `redis` or `redis.asyncio` that puts `get_prefix()` before each key."""

    class Prefixing(module.Redis):
        def execute_command(self, verb, *arguments, **options):
            arguments = list(arguments)
            places = range(2, 2 + int(arguments[1])) if verb.startswith("EVAL") else []
            for index in [0] if verb in ("SET", "GET", "EXISTS", "PTTL") else places:
                arguments[index] = get_prefix().encode() + self.get_encoder().encode(arguments[index])
            return super().execute_command(verb, *arguments, **options)

    return Prefixing(host=HOST, port=port, **settings)


class Scene:
    """An async context manager, which fails if anything is left on the server at its end.

    It holds all permits of a semaphore but one. So one holder of any subject excludes the subject's rivals.

    Args:
        servers: All that store keys. Clients connect to the first one.
        clients: Existing ones to use instead: for the subject, its rivals and the spare permits.
        spare_permits: False leaves all permits of a semaphore free.
        name: The lock's name, instead of a fresh one.
        prefix: The key prefix that `clients` add. The scene ignores the keys under other prefixes.

    Attributes:
        client: The subject's client.
        other: The asyncio client of its rivals. It has its own connection, as another process would.
    """

    def __init__(self, subject, *servers, clients=None, spare_permits=True, name=None, prefix=""):
        self.subject, self.servers, self.prefix = subject, servers, prefix
        self.name = name or f"nightly-{uuid.uuid4().hex[:12]}"
        self.port, self.admin = servers[0].port, servers[0].admin()
        self._given_clients, self._takes_spare_permits = clients, spare_permits
        self._clients, self._holders, self._spare_permits, self._spare_keys = [], [], [], []
        self._proxies = contextlib.ExitStack()

    async def __aenter__(self):
        self.client, self.other, third = self._given_clients or map(self.new_client, (None, False, False))
        if self.subject.limit > 1 and self._takes_spare_permits:
            semaphore = self.subject.rivals[0].create(third, self.name)
            self._spare_permits = [await semaphore.acquire(TIMEOUT) for _ in range(self.subject.limit - 1)]
            if self.subject.kind == "large_semaphore":
                # Until a guessed permit is reported, the board offers it, and the next caller queues for it.
                await until(lambda: self.count_claims() >= len(self._spare_permits))
            self._spare_keys = self.keys()
            assert len(self._spare_keys) == self.subject.limit - 1
        return self

    async def __aexit__(self, kind, error, trace):
        try:
            if error is None:
                await self.release_spare_permits()
                await self.assert_clean()
        finally:
            for holder in self._holders:
                holder.may_leave.set()
            for client in self._clients:
                if inspect.iscoroutinefunction(client.execute_command):
                    await aclose(client)
                await close(client)
            self._proxies.close()

    async def release_spare_permits(self, keep=0):
        while len(self._spare_permits) > keep:
            await self._spare_permits.pop().release()
        self._spare_keys = [key for key in self._spare_keys if keep and self.admin.exists(key)]

    def new_client(self, threaded=None, port=None, **options):
        threaded = self.subject.threaded if threaded is None else threaded
        self._clients.append(
            (redis if threaded else redis.asyncio).Redis(host=HOST, port=port or self.port, **options)
        )
        return self._clients[-1]

    def use_proxy(self, **options):
        """Give the subject a new client, and return its proxy, which keeps running while the loop is blocked."""
        proxy = self._proxies.enter_context(proxy_before(self.servers[0]))
        self.client = self.new_client(port=proxy.port, retry=None, **options)
        return proxy

    # ---- actions ----

    def lock(self, **options):
        return self.subject.create(self.client, self.name, **options)

    def holder(self, **options):
        self._holders.append(Holder(self.subject, self.lock(**options)))
        return self._holders[-1]

    def rival(self, subject=None, **options):
        subject = subject or self.subject.rivals[0]
        self._holders.append(Holder(subject, subject.create(self.other, self.name, **options)))
        return self._holders[-1]

    def crowd(self, size, **options):
        """Start callers that leave as soon as they have entered. Return the futures of their blocks."""
        return [start_block(self.subject, self.lock(**options)) for _ in range(size)]

    async def lock_once(self, **options):
        await finished(start_block(self.subject, self.lock(**options)))

    async def leave_after_loss(self, holder):
        """Redisson does not raise at the end of its block, since aioredlock-py does not."""
        with contextlib.nullcontext() if self.subject.kind == "redisson" else pytest.raises(LockLostError):
            await holder.leave()

    # ---- observations ----

    def keys(self):
        """Return the keys that stand for a holder or a waiter, without those of the spare permits."""
        return sorted(
            key
            for server in self.servers
            for key in server.admin().keys(f"{self.prefix}*{self.name}*")
            if key not in self._spare_keys and not self._may_stay(server.admin(), key)
        )

    def essential_keys(self):
        """Return the keys without which the holder loses its lock. A writer's turn only orders the waiters."""
        return [key for key in self.keys() if not key.endswith(":arl-turn")]

    def _may_stay(self, admin, key):
        """Heartbeats, fencing tokens and a large semaphore's bookkeeping exclude nobody, but must expire."""
        harmless = (
            (self.subject.kind == "large_semaphore" and ":permit-" not in key)
            or key.endswith(":arl-fence")
            or (":arl-queue" in key and admin.type(key) != "list")
        )
        return harmless and admin.pttl(key) != -1

    def count_claims(self):
        return sum(
            server.admin().zcount(board, 1, "+inf")
            for server in self.servers
            for board in server.admin().keys(f"{self.prefix}*{self.name}*board-{self.subject.limit}")
        )

    def counts(self, *names):
        counts = stats(self.client)
        return tuple(counts[name] for name in names)

    async def queued(self, waiter, client=None):
        """Wait until a holder that cannot enter is in a queue on the server."""
        client = client or self.client
        await until(lambda: stats(client)["queued_now"] or waiter.has_entered or waiter.block.done())
        assert_exclusive(not waiter.has_entered, f"{self.subject}: a waiter has entered")
        assert not waiter.block.done(), waiter.block

    async def assert_times_out(self, **options):
        """Check that the subject gives up while a rival with a long lease holds the lock. Return the error."""
        with pytest.raises(LockNotAcquiredError) as raised:
            await self.lock_once(**options)
            assert_exclusive(False, f"{self.subject} has entered beside its rival")
        return raised.value

    async def assert_held(self):
        for rival in self.subject.rivals:
            with contextlib.suppress(LockNotAcquiredError):
                await self.rival(rival, blocking_timeout=0).leave()
                assert_exclusive(False, f"{self.subject} did not exclude {rival.kind}")

    def assert_keeps(self, holder, keys):
        """Check that exactly these keys exist. To consider the lease valid without one of them is a violation."""
        found = self.keys()
        is_intact = set(keys) <= set(found)
        assert_exclusive(is_intact or not holder.trusts_lease(), f"{self.subject} is held with only {found}")
        assert found == keys

    async def assert_clean(self):
        await until(lambda: not self.keys(), lambda: f"left on the server: {self.keys()}")
        gauges = functools.partial(self.counts, "waiting_now", "held_now")
        await until(lambda: gauges() == (0, 0), lambda: f"still waiting and held: {gauges()}")

    async def assert_free(self):
        await self.assert_clean()  # first, because a writer cleans up after readers
        await self.rival().leave()

    async def assert_knows_if_locked(self):
        """Check `locked()` of an object that is not the holder's."""
        lock = self.lock()

        async def is_locked():
            return await (in_thread(lock.locked) if self.subject.threaded else lock.locked())

        await self.assert_clean()
        assert await is_locked() is False
        holder = await self.holder().entered()
        assert await is_locked() is True
        await holder.leave()
        assert await is_locked() is False

    async def assert_takes_turns(self):
        """Check that the subject and each rival refuse, wait for and wake each other."""
        for kind in self.subject.rivals:
            rival = await self.rival(kind).entered()
            await self.assert_times_out(blocking_timeout=0)
            holder = self.holder()
            await self.queued(holder)
            await rival.leave()
            await holder.entered()
            await self.assert_held()
            rival = self.rival(kind)
            await self.queued(rival, self.other)
            await holder.leave()
            await rival.leave()


@contextlib.asynccontextmanager
async def all_scenes(server, subjects=SELECTED, **options):
    async with contextlib.AsyncExitStack() as stack:
        yield [await stack.enter_async_context(Scene(each, server, **options)) for each in subjects]


async def concurrently(check, scenes):
    """Return the results of `check(scene)` for all scenes, or fail with the traceback of each subject that fails."""
    results = await asyncio.gather(*map(check, scenes), return_exceptions=True)
    failures = [
        f"---- {scene.subject} ----\n{''.join(traceback.format_exception(result))}"
        for scene, result in zip(scenes, results, strict=True)
        if isinstance(result, BaseException)
    ]
    if failures:
        pytest.fail("\n".join(failures), pytrace=False)
    return results


def _as_test(check, main, run):
    """Return a test that runs `main`. It requests the fixtures of `main`, and those of `check` after the scene."""

    @functools.wraps(check)
    def test(**fixtures):
        run(main(**fixtures))

    names = [*inspect.signature(main).parameters][:-1] + [*inspect.signature(check).parameters][1:]
    test.__signature__ = inspect.Signature(
        [inspect.Parameter(n, inspect.Parameter.KEYWORD_ONLY) for n in names]
    )
    return test


def for_each(subjects=SELECTED, run=asyncio.run):
    """Turn `async def test(scene, ...)` into one test for each subject."""

    def decorate(check):
        async def main(subject, store, **fixtures):
            async with Scene(subject, store) as scene:
                await check(scene, **fixtures)

        return pytest.mark.parametrize("subject", subjects, ids=str)(_as_test(check, main, run))

    return decorate


def for_all_at_once(check):
    """Turn `async def test(scene, ...)` into one test of all subjects, which then share the time spent waiting."""
    return for_all_of(SELECTED)(check)


def with_scenes(subjects, **options):
    """Turn `async def test(scenes, ...)` into one test that gets the scenes of all these subjects."""

    def decorate(check):
        async def main(store, **fixtures):
            async with all_scenes(store, subjects, **options) as scenes:
                await check(scenes, **fixtures)

        return _as_test(check, main, asyncio.run)

    return decorate


def for_all_of(subjects, **options):
    """Like `for_all_at_once`, for these subjects. The options are those of `Scene`."""

    def decorate(check):
        @functools.wraps(check)
        async def check_all(scenes, **fixtures):
            await concurrently(functools.partial(check, **fixtures), scenes)

        return with_scenes(subjects, **options)(check_all)

    return decorate
