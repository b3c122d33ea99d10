"""The child process of test_collection_sweep.py. It prints each case, and each point before it collects there."""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import gc
import itertools
import json
import logging
import sys
import traceback
import zlib

import redis
import redis.asyncio
from session.collection_points import CollectionPoints
from support.exclusion import assert_exclusive
from support.losing import LONG_LEASE, skip_time
from support.seed import SEED
from support.waiting import HANG_TIMEOUT

import aioredlock_c
from aioredlock_c import Lock, MultiLock, ReadWriteLock, RLock, Semaphore

HASH_TAG = "{sweep}"  # on a cluster, the forgotten locks must share a connection with the others
NEVER = 1000  # seconds; neither a busy machine nor `skip_time` reaches this timeout
HARMLESS_REPORTS = (
    "Task was destroyed but it is pending!",
    # The finalizer has replaced a timer that asyncio was just about to call.
    "Exception in callback None(",
    # The finalizer's write has failed while asyncio was closing the transport, which it then does twice.
    "Exception in callback _SelectorSocketTransport._call_connection_lost(",
)

LOCK_TYPES = {
    "lock": Lock,
    "reentrant": RLock,
    "multi": lambda client, name, **options: MultiLock(client, [name, f"{name}second"], **options),
    "read": lambda client, name, **options: ReadWriteLock(client, name, **options).read,
    "write": lambda client, name, **options: ReadWriteLock(client, name, **options).write,
    "semaphore": lambda client, name, **options: Semaphore(client, name, 1, **options),
}
names = (f"{HASH_TAG}:{number}:" for number in itertools.count())


class Run:
    """One run of a scenario. `client` has the forgotten tasks, and `other` stands for another process."""

    def __init__(self, client, other, admin, lock_type, points):
        self.client, self.other, self.admin = client, other, admin
        self.lock_type, self.points = lock_type, points
        self.taken = set()  # the names that `other` holds
        self.open_tasks = 0  # forgotten, and not closed yet
        self._exits = []  # the exceptions that have closed the others

    def lock(self, name, **options):
        return LOCK_TYPES[self.lock_type](self.client, name, lease=LONG_LEASE, **options)

    @contextlib.asynccontextmanager
    async def taken_by_other(self, name):
        """Hold a lock that excludes `lock(name)`. Its release raises if its key was removed meanwhile."""
        lock_type = "write" if self.lock_type == "read" else self.lock_type
        async with LOCK_TYPES[lock_type](self.other, name, lease=LONG_LEASE):
            self.taken.add(name)
            yield name
            self.taken.remove(name)

    def attempt(self, name, **options):
        """Start a task that acquires and releases a lock, and returns whether the lock was granted."""

        async def use():
            try:
                async with self.lock(name, **options):
                    assert_exclusive(name not in self.taken)
            except aioredlock_c.LockNotAcquiredError:
                return False
            return True

        return asyncio.create_task(use())

    async def round_trips(self):
        """Wait for two replies, so that an earlier attempt has been refused and has sent its next command."""
        async with Lock(self.client, next(names), lease=LONG_LEASE):
            pass

    async def forget(self, lock):
        """Leave a task inside the block of this lock, where it waits for a future that nothing else refers to."""
        entered = asyncio.Event()

        async def hold():
            self.open_tasks += 1
            async with lock:
                entered.set()
                try:
                    await self.points.Forever()
                except GeneratorExit as error:
                    self.open_tasks -= 1
                    self._exits.append(error)
                    raise

        self.points.garbage.append(asyncio.create_task(hold()))
        await entered.wait()

    def collect_again(self):
        """Free the frames of the closed tasks. That completes a reader's release, which has stopped at an await."""
        while self._exits:  # each forms a cycle with its frame, which may be frozen
            traceback.clear_frames(self._exits.pop().__traceback__)
        gc.collect()

    def reconnects(self):
        return aioredlock_c.stats(self.client)["reconnects"]


# ---- the forgotten tasks: each function creates them, yields to the scenario, and checks what they have left ----


@contextlib.asynccontextmanager
async def live(run):
    """The tasks hold their locks, which must be released. Their leases would outlast the limit of a run."""
    plain, typed = next(names), next(names)
    await run.forget(Lock(run.client, plain, lease=LONG_LEASE))
    await run.forget(run.lock(typed))
    yield
    async with Lock(run.other, plain, lease=LONG_LEASE), run.taken_by_other(typed):
        pass


@contextlib.asynccontextmanager
async def awaited(run):
    """Another task of the same client waits for the lock, and must get it."""
    name = next(names)
    await run.forget(Lock(run.client, name, lease=LONG_LEASE))

    async def wait():
        async with Lock(run.client, name, lease=LONG_LEASE):
            assert_exclusive(not run.open_tasks)

    waiter = asyncio.create_task(wait())
    await run.round_trips()
    yield
    await waiter


@contextlib.asynccontextmanager
async def expired(run):
    """The lock has expired, and its next holder must keep the key."""
    name = next(names)
    await run.forget(Lock(run.client, name, timeout=LONG_LEASE))
    skip_time(LONG_LEASE)
    run.admin.set(name, "successor")
    await run.round_trips()
    yield
    assert_exclusive(run.admin.delete(name), "an expired lock has released the key of its successor")


# ---- the scenarios: the collection happens inside `with run.points` ----


async def uncontended(run):
    with run.points:
        assert await run.attempt(next(names))


async def pipelined(run):
    """The first attempt keeps the connection busy, so the others share a write. Their replies must not shift."""
    async with run.taken_by_other(next(names)) as taken:
        attempts = [run.attempt(name, blocking=False) for name in (next(names), next(names), taken)]
        with run.points:
            await asyncio.wait(attempts)
        assert [attempt.result() for attempt in reversed(attempts)] == [False, True, True]


async def handed_over(run):
    with run.points:
        async with run.taken_by_other(next(names)) as taken:
            waiter = run.attempt(taken)
            await run.round_trips()
        assert await waiter


async def cancelled(run):
    async with run.taken_by_other(next(names)) as taken:
        waiter = run.attempt(taken)
        await run.round_trips()
        with run.points:
            waiter.cancel()
            await asyncio.wait([waiter])
        assert waiter.cancelled()


async def timed_out(run):
    async with run.taken_by_other(next(names)) as taken:
        # On a busy machine, the wait may end before the first reply.
        with run.points, contextlib.suppress(redis.TimeoutError):
            assert not await run.attempt(taken, blocking_timeout=0.005)


async def error_reply(run):
    run.admin.script_flush()
    await uncontended(run)


async def disconnected(run):
    run.admin.client_kill_filter(_type="pubsub")
    await uncontended(run)


async def unrelated_wait(run):
    """The application waits for an event of its own, for which asyncio briefly takes a global lock."""
    event = asyncio.Event()
    asyncio.get_running_loop().call_soon(event.set)
    with run.points:
        await event.wait()


FORGOTTEN = {each.__name__: each for each in (live, awaited, expired)}
SCENARIOS = {
    each.__name__: each
    for each in (
        uncontended,
        pipelined,
        handed_over,
        cancelled,
        timed_out,
        error_reply,
        disconnected,
        unrelated_wait,
    )
}


async def run_once(run, scenario, forgotten):
    async with forgotten(run):
        reconnects = run.reconnects()
        await scenario(run)
        if run.points.current is None:
            run.points.collect()
        assert not run.open_tasks, "the collection has not closed the forgotten tasks"
        run.collect_again()

        async with run.taken_by_other(next(names)) as taken:
            attempts = [run.attempt(name, blocking=False) for name in (next(names), taken)]
            assert await asyncio.gather(*attempts) == [True, False]
        # A reply of the wrong type ends the connection, which would hide that the replies have shifted.
        assert scenario is disconnected or run.reconnects() == reconnects, "the connection was replaced"


def record_errors():
    """Return a list of the errors that reach no caller, apart from those that any forgotten task causes."""
    errors = []

    def on_loop_error(_, context):
        if not context["message"].startswith(HARMLESS_REPORTS):
            errors.append(repr(context))

    def on_unraisable(report):
        # The end of the block awaits the release, or reports that the lock has expired.
        error = report.exc_value
        if "ignored GeneratorExit" not in str(error) and not isinstance(error, aioredlock_c.LockError):
            errors.append("".join(traceback.format_exception(error)))

    asyncio.get_running_loop().set_exception_handler(on_loop_error)
    sys.unraisablehook = on_unraisable
    logging.getLogger().addHandler(logging.NullHandler())
    return errors


async def sweep(cases, port, url, stride=1, functions=(), is_cluster=False, is_protected=False):
    """Repeat each case until a run finds no new point. `port` is that of the server that has the keys."""
    errors, admin = record_errors(), redis.Redis("127.0.0.1", port, socket_timeout=NEVER)
    client_class = redis.asyncio.RedisCluster if is_cluster else redis.asyncio.Redis
    clients = [
        client_class.from_url(url, socket_timeout=NEVER, socket_connect_timeout=NEVER) for _ in range(2)
    ]
    if is_protected:
        for client in clients:
            aioredlock_c.protect_locks(client, replicas=1, grace=NEVER)

    for lock_type, scenario, forgotten in cases:
        title = f"Case {lock_type}, {scenario}, {forgotten}, seed {SEED}"
        print(title, flush=True)
        points = CollectionPoints(stride, zlib.crc32(title.encode()), functions)
        while True:
            faulthandler.dump_traceback_later(2 * HANG_TIMEOUT, exit=True)  # for a deadlock of the thread
            gc.freeze()  # a collection then examines only the objects of this run
            run = Run(*clients, admin, lock_type, points)
            await asyncio.wait_for(run_once(run, SCENARIOS[scenario], FORGOTTEN[forgotten]), HANG_TIMEOUT)
            assert not errors, errors
            if points.current is None:
                break

    gc.unfreeze()
    for client in clients:
        await client.aclose()


def main():
    faulthandler.enable()
    asyncio.run(sweep(**json.loads(sys.argv[1])))
    print("Done")
