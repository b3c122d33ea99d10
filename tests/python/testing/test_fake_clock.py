"""The fake clock of testing.server() with several event loops and threads."""

import asyncio
import contextlib
import threading

import pytest
import redis
from support.waiting import eventually, iterations

import aioredlock_c
from aioredlock_c import Lock, LockLostError, _core, stats, sync, testing
from aioredlock_c._testing import fake_clock

TIMEOUT = 30  # seconds of real time

KINDS = {
    "Lock": lambda api, **options: api.Lock(None, "x", **options),
    "Redisson": lambda api: api.Redisson(None, key="x"),
    "RLock": lambda api, **options: api.RLock(None, "x", **options),
    "MultiLock": lambda api, **options: api.MultiLock(None, ["a", "x", "z"], **options),
    "read": lambda api, **options: api.ReadWriteLock(None, "x", **options).read,
    "write": lambda api, **options: api.ReadWriteLock(None, "x", **options).write,
    "Semaphore": lambda api, **options: api.Semaphore(None, "x", 1, **options),
    "large Semaphore": lambda api, **options: api.Semaphore(None, "x", 100, **options),
}
SYNC_KINDS = [kind for kind in KINDS if kind != "Redisson"]


class App:
    """An event loop on another thread."""

    def __init__(self, loop):
        self.loop = loop

    def start(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop)

    def run(self, coroutine):
        return self.start(coroutine).result(TIMEOUT)

    @contextlib.contextmanager
    def holding(self, lock):
        """Stay in the lock's block, which raises if the lock was lost."""
        entered, leave = threading.Event(), asyncio.Event()

        async def hold():
            async with lock:
                entered.set()
                await leave.wait()

        holder = self.start(hold())
        assert entered.wait(TIMEOUT)
        try:
            yield
        finally:
            self.loop.call_soon_threadsafe(leave.set)
        holder.result(TIMEOUT)


@pytest.fixture
def locks(monkeypatch):
    monkeypatch.setattr(
        fake_clock, "BLOCKED_TIMEOUT", 600
    )  # a busy machine must not make a loop seem blocked
    with testing.server() as server:
        yield server


@pytest.fixture
def app(locks, run):
    started, stop = [], asyncio.Event()

    async def serve():
        started.append(asyncio.get_running_loop())
        await stop.wait()

    thread = threading.Thread(target=run, args=(serve,))
    thread.start()
    eventually(lambda: started)
    yield App(started[0])
    started[0].call_soon_threadsafe(stop.set)
    thread.join()


@pytest.fixture
def stopped(locks):
    """An event loop that runs only when the test says so."""
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        yield loop
        loop.run_until_complete(loop.shutdown_asyncgens())


def now():
    return _core._skip(0)


def advance_in_every_way(locks, with_asyncio=True):
    locks.pass_time_sync(30)
    locks.take("taken")
    assert not sync.Lock(None, "taken").acquire(blocking_timeout=30)
    if with_asyncio:
        asyncio.run(locks.pass_time(30))
        assert not asyncio.run(Lock(None, "taken").acquire(blocking_timeout=30))
    with pytest.raises(LockLostError), sync.RLock(None, "revoked", lease=60) as hold:
        locks.free("revoked")
        eventually(lambda: not hold.is_locked())


def wait_for_waiters(count):
    eventually(lambda: stats(None)["waiting_now"] == count)


# ---- leases are renewed ----


@pytest.mark.parametrize("kind", KINDS)
def test_a_lease_on_another_loop_survives(locks, app, kind):
    with app.holding(KINDS[kind](aioredlock_c)):
        advance_in_every_way(locks)
        assert locks.holds("x")
    assert not locks.holds("x")


@pytest.mark.parametrize("kind", SYNC_KINDS)
def test_a_synchronous_lease_survives(locks, kind):
    with KINDS[kind](sync):
        advance_in_every_way(locks)
        assert locks.holds("x")


def test_the_lease_of_a_decorated_function_survives(locks, app):
    @aioredlock_c.locked(None, "x")
    async def outer():
        await asyncio.to_thread(inner)

    @sync.locked(None, "y")
    def inner():
        advance_in_every_way(locks)
        assert locks.holds("x") and locks.holds("y")

    app.run(outer())


def test_a_test_client(locks):
    fastapi = pytest.importorskip("fastapi")
    testclient = pytest.importorskip("fastapi.testclient")
    leader = Lock(None, "leader")

    @contextlib.asynccontextmanager
    async def lifespan(_):
        async with leader:
            yield

    application = fastapi.FastAPI(lifespan=lifespan)

    @application.get("/report")
    async def report():
        return bool(await Lock(None, "report").acquire(blocking_timeout=30))

    with testclient.TestClient(application) as client, sync.Lock(None, "outer"):
        locks.pass_time_sync(60)
        locks.take("report")
        assert client.get("/report").json() is False
        assert leader.is_locked()


# ---- everything else happens on time ----


def test_a_timed_lock_expires_and_passes_to_a_waiter_on_another_loop(locks, app):
    async def wait():
        async with Lock(None, "x", blocking_timeout=200):
            return now()

    begin = now()
    assert sync.Lock(None, "x", timeout=100).acquire()
    waiter = app.start(wait())
    wait_for_waiters(1)
    locks.pass_time_sync(300)
    assert 100 <= waiter.result(TIMEOUT) - begin < 200


def test_a_timed_lock_on_another_loop_reports_its_end(locks, app):
    lost = []
    lock = Lock(None, "x", timeout=100, on_lost=lambda _, error: lost.append(error.reason))
    app.run(lock.acquire())
    locks.pass_time_sync(60)
    assert lock.is_locked()
    locks.pass_time_sync(41)
    assert not locks.holds("x")
    eventually(lambda: lost == ["limit"])


@pytest.mark.parametrize("options", [{}, {"timeout": 600}])
def test_a_holder_on_another_loop_notices_a_takeover(locks, app, options):
    lost = []
    lock = Lock(None, "x", on_lost=lambda _, error: lost.append(error.reason), **options)
    app.run(lock.acquire())
    locks.take("x")
    locks.pass_time_sync(5)
    assert not lock.is_locked()
    eventually(lambda: lost == ["taken"])


@pytest.mark.parametrize("kind", ["Lock", "RLock", "MultiLock", "read", "write"])
def test_a_wait_on_another_loop_times_out_on_time(locks, app, kind):
    with sync.ReadWriteLock(None, "x").write:
        waiter = app.start(KINDS[kind](aioredlock_c).acquire(blocking_timeout=60))
        wait_for_waiters(1)
        locks.pass_time_sync(30)
        assert not waiter.done()
        locks.pass_time_sync(31)
        assert not waiter.result(TIMEOUT)


def test_an_outage_ends_the_leases_of_all_loops(locks, app, stopped):
    running, absent = Lock(None, "x"), Lock(None, "y")
    app.run(running.acquire())
    stopped.run_until_complete(absent.acquire())
    locks.pass_time_sync(60)
    locks.down()
    with pytest.raises(redis.ConnectionError):
        sync.Lock(None, "other").acquire(blocking_timeout=1)
    assert running.is_locked() and absent.is_locked()
    locks.pass_time_sync(11)
    assert not running.is_locked() and not absent.is_locked()
    locks.up()


def test_a_failed_acquire_does_not_use_up_the_lease_of_another_loop(locks, app):
    with sync.Lock(None, "x", timeout=60, renew=True):
        locks.down()
        for _ in range(20):
            with pytest.raises(redis.ConnectionError):
                app.run(aioredlock_c.Redisson(None, key="other").acquire())
        locks.up()


# ---- several loops advance the clock ----


def test_two_loops_advance_the_clock_at_once(locks, app):
    locks.take("taken")
    with app.holding(Lock(None, "x")), sync.Lock(None, "y"):
        begin = now()
        waiter = app.start(Lock(None, "taken").acquire(blocking_timeout=100))
        passing = app.start(locks.pass_time(100))
        assert not sync.Lock(None, "taken").acquire(blocking_timeout=100)
        assert now() - begin >= 100
        assert not waiter.result(TIMEOUT)
        passing.result(TIMEOUT)


def test_locks_work_during_an_endless_fast_forward(locks, app):
    async def main():
        async with Lock(None, "outer"):
            waiter = app.start(Lock(None, "taken").acquire())
            for kind in KINDS.values():
                async with kind(aioredlock_c):
                    await locks.held("x")
                    await locks.pass_time(20)
            assert waiter.cancel()

    locks.take("taken")
    asyncio.run(main())


def test_a_step_does_not_time_out_a_command_that_is_sent_just_before_it(locks, app, monkeypatch, caplog):
    def skip_after_acquire(seconds, since):
        monkeypatch.setattr(_core, "_skip_unless_used", skip)
        acquires.append(app.start(acquire()))
        assert sent.wait(TIMEOUT)
        try:
            return skip(seconds, since)
        finally:
            resume.set()

    async def acquire():
        app.loop.call_soon(lambda: (sent.set(), resume.wait(TIMEOUT)))
        return await lock.acquire(blocking=False)

    lock, acquires, sent, resume = Lock(None, "x"), [], threading.Event(), threading.Event()
    app.run(lock.acquire())
    app.run(lock.release())
    skip = _core._skip_unless_used
    monkeypatch.setattr(_core, "_skip_unless_used", skip_after_acquire)
    locks.pass_time_sync(60)
    assert acquires[0].result(TIMEOUT) and not caplog.records
    app.run(lock.release())


# ---- loops that are blocked or not running ----


@pytest.mark.parametrize("kind", KINDS)
def test_a_coroutine_that_blocks_keeps_its_lease(locks, run, kind):
    async def main():
        async with KINDS[kind](aioredlock_c):
            locks.held_sync("x")
            advance_in_every_way(locks, with_asyncio=False)
            assert locks.holds("x")
        assert not locks.holds("x")

    run(main)


def test_a_coroutine_that_blocks_can_release_during_an_endless_fast_forward(locks, app):
    async def main():
        async with Lock(None, "x"):
            locks.held_sync("x")
            begin = now()
            waiter = app.start(Lock(None, "taken").acquire())
            eventually(lambda: now() > begin + 30)
        assert waiter.cancel()

    locks.take("taken")
    asyncio.run(main())


def test_a_coroutine_that_waits_for_a_synchronous_lock_keeps_its_lease():
    async def main():
        async with Lock(None, "x"):
            assert not sync.Lock(None, "taken").acquire(blocking_timeout=60)

    with testing.server() as locks:  # with the usual BLOCKED_TIMEOUT
        locks.take("taken")
        asyncio.run(main())


@pytest.mark.parametrize("options", [{}, {"stall_limit": 0}, {"timeout": 600, "renew": True}])
def test_a_loop_that_is_not_running_keeps_its_leases(locks, stopped, options):
    held = [Lock(None, name, **options) for name in ("x", "é", b"\xff")]
    for lock in held:
        stopped.run_until_complete(lock.acquire())
        advance_in_every_way(locks)
    for lock in held:
        assert 0 < lock.remaining() <= options.get("timeout", 10)
        stopped.run_until_complete(lock.release())


def test_a_loop_catches_up_when_it_runs_again(locks, stopped):
    lost = []
    kept = Lock(None, "kept")
    timed = Lock(None, "timed", timeout=100, on_lost=lambda _, error: lost.append(error.reason))
    taken = Lock(None, "taken", on_lost=lambda _, error: lost.append(error.reason))
    for lock in kept, timed, taken:
        stopped.run_until_complete(lock.acquire())
    waiter = stopped.create_task(Lock(None, "kept").acquire(blocking_timeout=100))
    stopped.run_until_complete(locks.pass_time(1))
    locks.take("taken")
    locks.pass_time_sync(101)
    assert kept.is_locked() and not timed.is_locked() and not taken.is_locked()
    assert not stopped.run_until_complete(asyncio.wait_for(waiter, TIMEOUT))
    stopped.run_until_complete(kept.release())
    assert sorted(lost) == ["limit", "taken"]


def test_the_lease_of_a_closed_loop_expires(locks):
    lock = Lock(None, "x")
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(lock.acquire())
        locks.pass_time_sync(60)
        assert locks.holds("x")
    locks.pass_time_sync(11)
    assert not locks.holds("x")


def test_a_loop_that_always_has_a_command_in_flight_does_not_stop_the_clock(locks, app, monkeypatch):
    async def work(name):
        await iterations(name)  # out of step with the other workers
        while not stop.is_set():
            with contextlib.suppress(redis.RedisError):
                async with Lock(None, name):
                    pass

    monkeypatch.setattr(fake_clock, "BLOCKED_TIMEOUT", 0.01)
    stop = threading.Event()
    with app.holding(Lock(None, "x")):
        workers = [app.start(work(number)) for number in range(8)]
        try:
            locks.pass_time_sync(30)
            app.run(locks.pass_time(30))
        finally:
            stop.set()
        for worker in workers:
            worker.result(TIMEOUT)
