"""The same name under two key prefixes is two locks, also for one task or thread and one lock object."""

import asyncio
import contextlib
import contextvars

import pytest
import redis.asyncio
from support.client_kinds import close

from aioredlock_c import LockNotAcquiredError
from contract.actors import Actor
from contract.holder import finished
from contract.scene import Scene, prefixing_client, until
from contract.subjects import SELECTED

pytestmark = [pytest.mark.mutual_exclusion, pytest.mark.parametrize("subject", SELECTED, ids=str)]
current_prefix = contextvars.ContextVar("current_prefix")


@contextlib.asynccontextmanager
async def two_scenes(subject, store):
    """Yield two scenes with the same name. They share the subject's client, which adds `current_prefix`."""
    async with contextlib.AsyncExitStack() as stack:
        shared = prefixing_client(
            redis if subject.threaded else redis.asyncio, store.port, current_prefix.get
        )
        stack.push_async_callback(close, shared)

        async def open_scene(prefix, name=None):
            other = prefixing_client(redis.asyncio, store.port, lambda: prefix)
            stack.push_async_callback(close, other)
            scene = Scene(subject, store, clients=(shared, other, other), name=name, prefix=prefix)
            return await stack.enter_async_context(scene)

        first = await open_scene("first:")
        yield first, await open_scene("second:", first.name)


@contextlib.asynccontextmanager
async def new_actor(subject):
    actor = Actor(subject.threaded)
    yield actor
    await actor.end()


class NestedHolder:
    """Like `Holder`, but an actor enters the block under a scene's prefix, and runs its next jobs inside it."""

    def __init__(self, actor, scene, lock):
        self._actor, self.has_entered = actor, False
        actor.start(current_prefix.set, scene.prefix)
        self.block = actor.start(
            scene.subject.call if actor.threaded else scene.subject.acall, lock, self._stay
        )

    def _stay(self, handle):
        self.has_entered = True
        return self._actor.serve() if self._actor.threaded else self._actor.aserve()

    async def entered(self):
        await until(lambda: self.has_entered or self.block.done(), lambda: "the lock was not acquired")
        if self.block.done():
            self.block.result()
        return self

    async def leave(self):
        self._actor.leave()
        await finished(self.block)


def same_if_shareable(lock, scene):
    """A Redisson object refuses a second acquisition while it is in use, whatever the prefix."""
    return scene.lock() if scene.subject.kind == "redisson" else lock


async def assert_end_separately(ending, ending_scene, staying, staying_scene):
    """Check that both holders exclude their rivals, and that the end of one block frees only its own lock."""
    await ending_scene.assert_held()
    await staying_scene.assert_held()
    await ending.leave()
    await ending_scene.rival().leave()
    await staying_scene.assert_held()
    await staying.leave()


def test_a_holder_must_wait_under_another_prefix(subject, store):
    """That is neither a re-entry nor a self-deadlock. The outer block then ends while the inner prefix is set."""

    async def main():
        async with two_scenes(subject, store) as (first, second), new_actor(subject) as actor:
            lock, rival = first.lock(), await second.rival().entered()
            outer = await NestedHolder(actor, first, lock).entered()
            with pytest.raises(LockNotAcquiredError):
                await NestedHolder(actor, second, second.lock(blocking_timeout=0)).entered()
                pytest.fail(f"{subject} has entered beside its rival")
            inner = NestedHolder(actor, second, same_if_shareable(lock, second))
            await second.queued(inner)
            await rival.leave()
            await assert_end_separately(await inner.entered(), second, outer, first)

    asyncio.run(main())


def test_a_release_is_not_handed_to_a_waiter_under_another_prefix(subject, store):
    async def main():
        async with (
            two_scenes(subject, store) as (first, second),
            new_actor(subject) as holding,
            new_actor(subject) as waiting,
        ):
            lock, rival = first.lock(), await second.rival().entered()
            holder = await NestedHolder(holding, first, lock).entered()
            waiter = NestedHolder(waiting, second, same_if_shareable(lock, second))
            await second.queued(waiter)
            await holder.leave()
            holder = await NestedHolder(holding, first, lock).entered()  # it does not queue behind the waiter
            await second.queued(waiter)
            await rival.leave()
            await assert_end_separately(holder, first, await waiter.entered(), second)
            holder = await NestedHolder(
                holding, second, lock
            ).entered()  # an idle object keeps no prefix either
            await second.assert_held()
            await holder.leave()

    asyncio.run(main())
