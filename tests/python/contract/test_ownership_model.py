"""A seeded state machine: tasks or threads share one lock object, and a model says who holds what.

AIOREDLOCK_TEST_PROGRAMS sets the number of programs for each subject, and AIOREDLOCK_TEST_SEED the first seed.
"""

import asyncio
import contextlib
import gc
import os
import random
from dataclasses import dataclass

import pytest
from support.exclusion import assert_exclusive
from support.seed import SEED

from aioredlock_c import LockLostError, LockNotAcquiredError
from contract.actors import Actor, Block
from contract.holder import finished
from contract.scene import for_each
from contract.subjects import CLASSES

pytestmark = pytest.mark.portable

PROGRAMS = int(os.environ.get("AIOREDLOCK_TEST_PROGRAMS", 4))
FIRST_SEED = SEED or 1
STEPS = 60


@dataclass(eq=False)
class Acquisition:
    """`grant` is shared by the levels of a re-entry. `end` is a job, or the future of a `with` statement."""

    way: str
    actor: Actor
    handle: object
    grant: object
    end: object
    resume: object = None


class Model:
    def __init__(self, scene, seed):
        self.scene, self.rng, self.threaded = scene, random.Random(seed), scene.subject.threaded
        self.is_plain = scene.subject.export == "Lock"
        self.is_reentrant = scene.subject.export not in ("Lock", "Semaphore")
        self.is_thread_local = self.is_plain and self.threaded and seed % 2 == 0
        options = {"thread_local": self.is_thread_local} if self.is_plain else {}
        self.lock = scene.lock(blocking_timeout=0, **options)
        self.actors = [Actor(self.threaded) for _ in range(3)]
        self.unfinished, self.lost, self.trace = [], set(), []
        self.former_holders = set()  # tasks that have ended a lost acquisition since the latest one began

    def of(self, actor):
        return [each for each in self.unfinished if each.actor is actor]

    def grants(self):
        return {each.grant for each in self.unfinished} - self.lost

    def is_held(self, acquisition):
        return acquisition.grant not in self.lost

    async def run(self):
        for _ in range(STEPS):
            steps = [self.enter] * 5 + [self.end] * 3 + [self.lose, self.ask] * 2 + [self.replace_actor]
            step, actor = self.rng.choice(steps), self.rng.choice(self.actors)
            self.trace.append(f"{step.__name__} by {self.actors.index(actor)}")
            await step(actor)
            self.compare()
        while self.unfinished:
            await self.end(self.rng.choice(self.actors))
            self.compare()
        for actor in self.actors:
            await actor.end()

    def compare(self):
        assert_exclusive(
            len(self.held_keys()) >= len(self.grants()), "a key was released while it was in use"
        )
        assert bool(self.held_keys()) == bool(self.grants())
        if not self.is_plain:
            assert [each.handle.is_locked() for each in self.unfinished] == list(
                map(self.is_held, self.unfinished)
            )

    def held_keys(self):
        return [
            key for key in self.scene.keys() if self.scene.admin.type(key) == "string" and "turn" not in key
        ]

    # ---- steps ----

    async def enter(self, actor):
        own, ways = self.of(actor), [*Block.WAYS, "statement"]
        # acquire() inside a block replaces its hold, and with thread_local=False it belongs to the object.
        if not self.is_plain or (
            (self.is_thread_local or not self.threaded) and all(each.way in Block.GENERATORS for each in own)
        ):
            ways.append("acquire")
        way, reenters = self.rng.choice(ways), self.is_reentrant and own
        self.trace[-1] += f" through {way}"
        grant = own[0].grant if reenters else object()
        if grant in self.lost:
            expected = pytest.raises(LockLostError)
        elif self.grants() and not reenters and self.scene.subject.side != "read":
            expected = pytest.raises(LockNotAcquiredError)
        else:
            expected = contextlib.nullcontext()
        with expected:
            new = Acquisition(way, actor, None, grant, None)
            await self.begin(new)
            if self.is_plain:  # the caller's new acquisition replaces its lost acquire()
                self.unfinished = [
                    each for each in self.unfinished if each not in own or each.way != "acquire"
                ]
            self.unfinished.append(new)
            self.former_holders.clear()

    async def begin(self, new):
        actor, lock = new.actor, self.lock
        if new.way == "acquire":
            new.handle = await actor.run(lock.acquire)
            if not new.handle:
                raise LockNotAcquiredError
            new.handle = lock if self.is_plain else new.handle
            new.end = (new.handle.release,)
        elif new.way == "statement":
            handles = []

            def statement():
                with lock as handle:
                    handles.append(handle)
                    actor.serve()

            async def async_statement():
                async with lock as handle:
                    handles.append(handle)
                    await actor.aserve()

            new.end = actor.start(statement if self.threaded else async_statement)
            await actor.run(int)
            new.handle = handles[0] if handles else await finished(new.end)
        else:
            block = Block(new.way, lock, self.threaded)
            new.handle, new.end, new.resume = await actor.run(*block.enter), block.end, block.resume

    async def end(self, actor):
        if not self.unfinished:
            return
        chosen = self.rng.choice(self.unfinished)
        own, job = self.of(chosen.actor), chosen.end
        if chosen.way == "statement":
            chosen = [each for each in own if each.way == "statement"][-1]
        elif chosen.way == "acquire" and self.is_plain:
            actor = chosen.actor
            if not self.threaded and self.rng.random() < 0.5:
                job = (lambda: asyncio.shield(self.lock.release()),)
        self.trace[-1] += f" of {self.unfinished.index(chosen)} ({chosen.way})"
        with contextlib.nullcontext() if self.is_held(chosen) else pytest.raises(LockLostError):
            if chosen.way == "statement":
                chosen.actor.leave()
                await finished(chosen.end)
            else:
                await actor.run(*job)
        self.unfinished.remove(chosen)
        if not self.threaded and not self.is_held(chosen):
            self.former_holders.add(chosen.actor)

    async def lose(self, actor):
        """Delete the key of the only holder, which then asks the server."""
        held = list(filter(self.is_held, self.unfinished))
        if not held or self.scene.subject.side or self.scene.subject.export == "MultiLock":
            return
        if self.is_plain and held[0].actor not in self.actors:
            return
        self.scene.admin.delete(*self.held_keys())
        with pytest.raises(LockLostError):
            await (held[0].actor if self.is_plain else actor).run(held[0].handle.fence)
        self.lost.add(held[0].grant)

    async def ask(self, actor):
        """Call a method of the shared Lock from an actor, from its child, and from every generator."""
        if not self.is_plain:
            return
        if own := self.of(actor):
            expected = self.is_held(own[-1])
        else:
            expected = bool(self.grants()) and not self.is_thread_local and actor not in self.former_holders
        assert await actor.run(self.lock.is_locked) == expected
        assert await actor.run(self.lock.owned) == expected
        if not self.threaded:
            assert await actor.run(asyncio.to_thread, self.lock.is_locked) == expected
        for each in self.unfinished:
            if each.resume:
                assert await actor.run(each.resume, self.lock.is_locked) == self.is_held(each)

    async def replace_actor(self, actor):
        if any(
            each.way == "statement" or (self.is_plain and each.way == "acquire") for each in self.of(actor)
        ):
            return
        await actor.end()
        self.actors[self.actors.index(actor)] = Actor(self.threaded)
        gc.collect(0)


@pytest.mark.slow
@for_each([subject for subject in CLASSES if subject.export != "Redisson"])
@pytest.mark.mutual_exclusion
@pytest.mark.seeded
async def test_random_programs(scene):
    for seed in range(FIRST_SEED, FIRST_SEED + PROGRAMS * (5 if scene.subject.export == "Lock" else 1)):
        model = Model(scene, seed)
        try:
            await model.run()
        except BaseException as error:
            raise AssertionError(f"seed {seed}: {error!r} after " + "; ".join(model.trace)) from error
