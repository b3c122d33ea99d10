"""Random programs behave the same with our Lock and with redis-py's, except as `Difference` lists.

For a long run, set AIOREDLOCK_TEST_PROGRAMS to the number of programs per form, and AIOREDLOCK_TEST_SEED to any number.
Pass `-o faulthandler_timeout=0` if it takes more than four minutes.
"""

import asyncio
import gc
import os
import time
import uuid
from dataclasses import dataclass

import pytest
import redis
from contract.actors import Actor
from hypothesis import seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test
from lock_differences import Difference
from lock_programs import ATTRIBUTES, SHORT_WAIT, STEPS, Side
from redis.exceptions import LockError, LockNotOwnedError
from support.exclusion import assert_exclusive
from support.seed import SEED

from aioredlock_c import LockLostError, LockNotAcquiredError

PROGRAMS = int(os.environ.get("AIOREDLOCK_TEST_PROGRAMS", "50"))

BASES = {LockLostError: LockNotOwnedError, LockNotAcquiredError: LockError}
ACQUIRING = {"acquire", "enter"}
RELEASING = {"release", "exit", "do_release"}
EXTENDING = {"extend", "reacquire", "do_extend", "do_reacquire"}


@dataclass
class Hold:
    """An unreleased acquisition with a generated token."""

    index: int
    token: int
    key: str
    renewed: bool
    displaced: bool = False  # the key has had another value, or none, since then


class Comparison:
    """Runs each step on both sides, and fails on a difference that is not intended."""

    def __init__(self, form, connections, arguments):
        self.form, self.connections, self.arguments = form, connections, arguments
        self.seen = set()

    async def start(self):
        """Create the locks, on the thread that will use them."""
        prefix = f"compare-{uuid.uuid4().hex}-"
        self.ours = Side(self.form, self.form.Lock, *self.connections[0], prefix, self.arguments)
        self.theirs = Side(self.form, self.form.RedisPyLock, *self.connections[1], prefix, self.arguments)
        self.holds, self.started_at = [], time.monotonic()
        self.before = {}

    async def _restart(self):
        """Continue the program with new locks and keys, because the two sides have diverged."""
        await self.close()
        await self.start()

    async def close(self):
        await self.ours.close()
        await self.theirs.close()

    async def step(self, index, action, arguments):
        if action in ACQUIRING and self._would_hang(index, arguments):
            action, arguments = "acquire", {**arguments, "blocking_timeout": SHORT_WAIT}
        ours = {"result": await self.ours.outcome(index, action, arguments), **self.ours.state()}
        theirs = {"result": await self.theirs.outcome(index, action, arguments), **self.theirs.state()}
        key = self.theirs.key_of(index)
        acquired = action in ACQUIRING and ours["result"] in (True, "the lock")
        if acquired and "token" not in arguments and "do_acquire" not in ours["calls"]:
            self.holds.append(Hold(index, ours["token", index], key, theirs["timeout", index] is None))

        if intended := self._background_release(index, action, theirs):
            self.seen.add(intended)
            return await self._restart()
        assert_exclusive(not acquired or theirs["result"] == ours["result"])
        self._align(ours, theirs)
        if differing := {field for field in ours if ours[field] != theirs[field]}:
            intended = self._explain(index, action, arguments, ours, theirs, differing)
            assert intended, {field: {"ours": ours[field], "redis-py": theirs[field]} for field in differing}
            self.seen.add(intended)
            if differing - {"result", "calls"} or intended is Difference.HOLD_KEEPS_KEY:
                return await self._restart()

        for hold in list(self.holds):
            hold.displaced |= theirs["value", hold.key] != hold.token
            used = hold.index == index and hold.token == self.before.get(("token", index))
            if used and action in ("release", "exit") and ours["result"] is None:
                self.holds.remove(hold)
        self.before = theirs
        return None

    def _would_hang(self, index, arguments):
        lock, key = self.theirs.locks[index], self.theirs.key_of(index)
        blocking = lock.blocking if arguments.get("blocking") is None else arguments["blocking"]
        unlimited = blocking and arguments.get("blocking_timeout") is None and lock.blocking_timeout is None
        return unlimited and (self.before.get(("value", key)) is not None or self._renewed(key))

    def _renewed(self, key):
        return [hold for hold in self.holds if hold.renewed and hold.key == key]

    def _background_release(self, index, action, theirs):
        """Return why a renewed hold may be deleting its key right now, which rules out a comparison; or None."""
        for hold in self.holds:
            if hold.renewed and theirs["value", hold.key] == hold.token:
                if hold.displaced:
                    return Difference.LOSS_IS_FINAL
                if (
                    hold.index == index
                    and hold.key != self.theirs.key_of(index)
                    and action in ACQUIRING | RELEASING
                ):
                    return Difference.HOLD_KEEPS_KEY
        return None

    def _align(self, ours, theirs):
        """Remove the differences that have no effect on later steps."""
        if ours["result"] == theirs["result"]:
            assert type(ours["result"]) is type(theirs["result"])
        if ours["result"] in BASES:
            ours["result"] = BASES[ours["result"]]
            self.seen.add(Difference.SUBCLASSES)
        for field in ("name", 0), ("name", 1):
            if not self.form.threaded and isinstance(theirs[field], bytes):
                theirs[field] = theirs[field].decode()
                self.seen.add(Difference.TEXT_NAME)
        for key in "main", "spare":
            our_ttl, their_ttl = ours["ttl", key], theirs["ttl", key]
            renewed = any(hold.token == ours["value", key] for hold in self._renewed(key))
            if self._same_ttl(our_ttl, their_ttl):
                ours["ttl", key] = their_ttl
            elif renewed and their_ttl == -1 and 0 < our_ttl <= 10_000:
                ours["ttl", key] = their_ttl
                self.seen.add(Difference.RENEWED)

    def _explain(self, index, action, arguments, ours, theirs, differing):
        """Return the intended difference that accounts for this step, or None."""
        key, result, before = self.theirs.key_of(index), ours["result"], self.before
        token = before.get(("token", index))
        own = [hold for hold in self.holds if hold.index == index]
        used = [hold for hold in own if hold.token == token or action == "do_release"]
        if action == "exit" and arguments["fails"] and differing == {"result"} and result is False:
            return Difference.BLOCK_ERROR_WINS
        if action in {*RELEASING, *EXTENDING, "owned"}:
            if any(hold.key != key for hold in used):
                return Difference.HOLD_KEEPS_KEY
            restored = any(hold.displaced and before["value", key] == hold.token for hold in used)
            if restored and (result in (False, LockNotOwnedError)):
                return Difference.LOSS_IS_FINAL
            # Both fail, but ours before it calls a replaced step, or finds that do_reacquire has no timeout.
            skipped = differing == {"calls"} or theirs["result"] is TypeError
            if (
                skipped
                and action in EXTENDING
                and result is LockNotOwnedError
                and any(hold.displaced for hold in used)
            ):
                return Difference.LOSS_IS_FINAL
        if action == "do_release" and differing == {("token", index)} and any(hold.renewed for hold in own):
            return Difference.QUEUED
        if action in ("extend", "reacquire") and used:
            if theirs["timeout", index] is None and differing == {"result"}:
                held = before["value", key] == token
                return Difference.RENEWED if result is (True if held else LockNotOwnedError) else None
            kept = self._same_ttl(ours["ttl", key], before["ttl", key])
            if result is True and ours["ttl", key] > theirs["ttl", key] and kept:
                return Difference.NEVER_SHORTENS
            if result is True and ours["ttl", key] == before["ttl", key] == -1:
                return Difference.NEVER_SHORTENS
        for hold in self._renewed(key):
            if action in ACQUIRING and hold.displaced and result in (False, LockError):
                return Difference.RENEWED_NOTICES_LATER
            # redis-py's script refuses to extend its own key, which has no TTL.
            unlimited = (before.get(("value", key)), before.get(("ttl", key))) == (hold.token, -1)
            if action in {*EXTENDING, "run_script"} and unlimited and result in (True, 1):
                return Difference.RENEWED
        return None

    def _same_ttl(self, first, second):
        tolerance = (time.monotonic() - self.started_at) * 1000 + 50
        return first == second or (min(first, second) >= 0 and abs(first - second) <= tolerance)


def connect(form, database):
    """Return the two clients of a side, and one for changes from outside."""
    clients = [form.client(db=database), form.client(db=database, decode_responses=True)]
    return clients, redis.Redis(form.server.host, form.server.port, database)


def choices(table):
    return st.fixed_dictionaries({name: st.sampled_from(values) for name, values in table.items()})


ACTIONS = [st.tuples(st.just(action), choices(table)) for action, table in STEPS]


class Machine(RuleBasedStateMachine):
    """Generates a program. `call(function, *arguments)` runs a coroutine function in the task that owns the locks."""

    def __init__(self, form, connections, call):
        super().__init__()
        self.form, self.connections, self.call, self.comparison = form, connections, call, None

    @initialize(first=choices(ATTRIBUTES), second=choices(ATTRIBUTES))
    def create(self, first, second):
        comparison = Comparison(self.form, self.connections, [first, second])
        self.call(comparison.start)
        self.comparison = comparison

    # One rule, because Hypothesis disables rules at random, and a program without acquire tests little.
    @rule(index=st.sampled_from([0, 0, 1]), action=st.one_of(ACTIONS))
    def step(self, index, action):
        self.call(self.comparison.step, index, *action)

    def teardown(self):
        if self.comparison is not None:
            self.call(self.comparison.close)


@pytest.mark.slow
@pytest.mark.wall_clock  # the last attempt of a short wait has 250 ms for its reply
@pytest.mark.filterwarnings("ignore:lock .* was garbage collected while it was held:ResourceWarning")
@pytest.mark.seeded
def test_random_programs(form):
    connections = [connect(form, 0), connect(form, 1)]

    async def main(_):
        loop, owner = asyncio.get_running_loop(), Actor(threaded=False)

        def call(function, *arguments):
            return asyncio.run_coroutine_threadsafe(owner.run(function, *arguments), loop).result()

        # Hypothesis is synchronous. It gets its own thread, so that the loop renews locks between two steps.
        await asyncio.to_thread(
            run_state_machine_as_test,
            seed(SEED)(lambda: Machine(form, connections, call)),
            settings=settings(max_examples=PROGRAMS, stateful_step_count=25, report_multiple_bugs=False),
        )
        await owner.end()

    with connections[0][1], connections[1][1]:
        form.run(main, timeout=None)
    gc.collect()
