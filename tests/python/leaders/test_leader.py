"""The rules of `run_as_leader`."""

import asyncio
import contextlib
import contextvars
import gc
import logging
import re
import signal
import sys
import traceback
import weakref
from datetime import timedelta

import anyio
import pytest
from leaders.leading import INTERVAL, REJOIN, STOP_TIMEOUT, WORK_TIMEOUT, hang, hang_in_clean_ups, leading
from support import fixtures
from support.clients import client_of
from support.exclusion import assert_exclusive
from support.fixtures import needs_cancel
from support.losing import LONG_LEASE, told
from support.waiting import HANG_TIMEOUT, aeventually, iterations

from aioredlock_c import Lock, LockLostError, aclose, run_as_leader, stats, testing
from aioredlock_c.leader import LAST_CANCELLATIONS

own_server = fixtures.own_server
pytestmark = [needs_cancel, pytest.mark.portable]


async def succeed(lock):
    lock.ensure_held()


async def fail(lock):
    raise KeyError("a bug")


async def swallow_the_timeout(lock):
    with contextlib.suppress(asyncio.CancelledError):
        await hang()


async def await_a_cancelled_task(lock):
    child = asyncio.create_task(hang())
    child.cancel()
    await child


async def require_too_much_lease(lock):
    lock.ensure_held(2 * LONG_LEASE)


class Stubborn:
    """Work that ignores cancellations until `end` has a result or an error."""

    def __init__(self):
        self.cancellations, self.end = 0, asyncio.get_running_loop().create_future()
        asyncio.current_task().add_done_callback(lambda _: self.end.cancel())  # a failed test must not hang

    async def __call__(self, lock):
        while not self.end.done():
            try:
                await asyncio.wait([self.end])
            except asyncio.CancelledError:
                self.cancellations += 1
        self.end.result()


def tracebacks(caplog):
    return ["".join(traceback.format_exception(*each.exc_info)) for each in caplog.records if each.exc_info]


def count(caplog, text):
    return sum(text in message for message in told(caplog))


# ---- rounds and elections ----


def test_rounds_share_one_lock_and_the_interval_follows_each(run, any_server, key, caplog):
    async def main(client):
        async with leading(client, key, succeed, interval=timedelta(seconds=INTERVAL)) as leader:
            for rounds in 1, 2, 3:
                await leader.timers.reach(INTERVAL)
                assert len(leader.locks) == rounds
                assert_exclusive(not await Lock(client, key).acquire(blocking=False))
                await leader.timers.fire(INTERVAL)
            (lock,) = set(leader.locks)
            assert type(lock) is Lock and await client.ttl(key) > 10
        assert not await client.exists(key) and not told(caplog)

    run(main, any_server)


def test_an_interval_of_zero_repeats_the_work(run, any_server, key):
    async def main(client):
        async with leading(client, key, succeed, interval=0) as leader:
            await aeventually(lambda: len(leader.locks) > 2)

    run(main, any_server)


def test_work_that_returns_without_an_interval_steps_down_and_gets_a_new_lock(run, any_server, key, caplog):
    async def main(client):
        works = iter([succeed, hang])
        async with leading(client, key, lambda lock: next(works)(lock)) as leader:
            await leader.timers.reach(REJOIN)
            assert count(caplog, "has returned") == len(leader.locks) == 1 and not await client.exists(key)
            await leader.timers.fire(REJOIN)
            await leader.has_begun(2)
            assert [lock.is_locked() for lock in leader.locks] == [False, True]

    run(main, any_server)


@pytest.mark.mutual_exclusion
def test_replicas_work_one_after_another_including_their_clean_ups(run, any_server, key):
    working = []

    async def replica():
        async def work(lock):
            working.append(task)
            try:
                await hang()
            finally:
                assert_exclusive(await lock.owned() and working == [task])
                working.remove(task)

        task = asyncio.current_task()
        async with client_of(any_server) as client:
            await run_as_leader(client, key, work, lease=LONG_LEASE, stop_timeout=HANG_TIMEOUT)

    async def main():
        replicas = [asyncio.create_task(replica()) for _ in range(3)]
        for _ in replicas:
            await aeventually(lambda: working)
            working[0].cancel()
            await asyncio.wait(working[:1])
        assert all(task.cancelled() for task in replicas)

    run(main)


def test_the_work_has_its_own_task_and_the_callers_context(run, any_server, key):
    tenant, seen = contextvars.ContextVar("tenant"), []

    def work(lock):
        seen.extend([asyncio.current_task(), tenant.get()])
        return hang()

    async def main(client):
        tenant.set("acme")
        async with leading(client, key, work) as leader:
            await leader.has_begun()
            assert seen[0] is not leader.task and seen[1] == "acme"

    run(main, any_server)


def test_idle_work_survives_a_collection_and_a_former_lock_does_not(run, any_server, key):
    locks = weakref.WeakSet()

    async def main(client):
        call = run_as_leader(client, key, lambda lock: locks.add(lock) or hang())
        task = weakref.ref(asyncio.create_task(call))
        await aeventually(lambda: locks)
        del call
        gc.collect()
        assert task().cancel()
        await aeventually(lambda: (gc.collect(), not locks)[1])

    run(main, any_server)


def test_a_leader_works_with_the_test_server(run):
    async def main():
        with testing.server():
            async with leading(object(), "lock:leader", hang) as leader:
                await leader.has_begun()
                assert await Lock(object(), "lock:leader").locked()

    run(main)


@pytest.mark.parametrize("steps", range(3))
@pytest.mark.parametrize("end", ["pause", "aclose"])
def test_no_round_begins_without_a_valid_lease(run, any_server, key, caplog, end, steps):
    async def work(lock):
        assert_exclusive(lock.is_locked())

    async def main(client):
        async with leading(client, key, work, interval=INTERVAL) as leader:
            await leader.timers.fire(INTERVAL)
            await iterations(steps)
            if end == "pause":
                leader.lose()
            else:
                await aclose(client)
            await aeventually(lambda: leader.timers.fire_if_set(INTERVAL) or leader.timers.is_set(REJOIN))
            assert count(caplog, "was lost" if end == "pause" else "aclose()") == 1 and not tracebacks(caplog)

    run(main, any_server)


def test_each_election_is_logged_once_at_level_info(run, any_server, key, caplog):
    def elections():
        return [level for _, level, text in caplog.record_tuples if "is elected" in text and key in text]

    async def main(client):
        await (other := Lock(client, key, lease=LONG_LEASE)).acquire()
        async with leading(client, key, succeed, interval=INTERVAL) as leader:
            await aeventually(lambda: stats(client)["waiting_now"])
            assert not elections()
            await other.release()
            await leader.timers.fire(INTERVAL)
            await leader.has_begun(2)
            assert elections() == [logging.INFO]
            leader.lose()
            await leader.timers.fire(REJOIN)
            await leader.has_begun(3)
            assert elections() == [logging.INFO] * 2

    caplog.set_level(logging.INFO, "aioredlock_c")
    run(main, any_server)


def test_a_leader_without_its_lock_does_not_wait_for_another_interval(run, any_server, key):
    async def main(client):
        async with leading(client, key, succeed, interval=INTERVAL) as leader:
            await leader.timers.reach(INTERVAL)
            await aclose(client)
            await leader.timers.fire(INTERVAL)
            await leader.timers.reach(REJOIN)

    run(main, any_server)


# ---- errors and losses ----


@pytest.mark.parametrize(
    ("work", "message"),
    [
        (fail, "has failed"),
        (require_too_much_lease, "has failed"),
        (hang, "has timed out"),
        (swallow_the_timeout, "has timed out"),
        (await_a_cancelled_task, "was cancelled"),
    ],
)
@pytest.mark.parametrize("interval", [INTERVAL, None])
def test_a_failure_is_logged_and_keeps_the_lock_for_the_interval(
    run, any_server, key, caplog, work, message, interval
):
    async def main(client):
        async with leading(client, key, work, interval=interval) as leader:
            await leader.has_begun()
            if message == "has timed out":
                await leader.timers.fire(WORK_TIMEOUT)
            await leader.timers.reach(interval or REJOIN)
            assert count(caplog, message) == len(told(caplog)) == 1
            assert f"in {work.__name__}\n" in tracebacks(caplog)[0]
            if interval:
                assert await leader.locks[0].owned()
                await leader.timers.fire(INTERVAL)
            await leader.timers.reach(REJOIN)
            assert len(leader.locks) == 1 and not await client.exists(key)
            await leader.timers.fire(REJOIN)
            await leader.has_begun(2)

    run(main, any_server)


def test_the_traceback_of_a_timeout_leads_through_generators(run, any_server, key, caplog):
    @contextlib.asynccontextmanager
    async def transaction():
        yield await hang()

    async def work(lock):
        async with transaction():
            pass

    async def main(client):
        async with leading(client, key, work) as leader:
            await leader.has_begun()
            await leader.timers.fire(WORK_TIMEOUT)
            await leader.timers.reach(REJOIN)
            names = re.findall(r", in (work|transaction|hang)\n", tracebacks(caplog)[0])
            assert names == ["work", "transaction", "hang"]

    run(main, any_server)


@pytest.mark.parametrize("kind", ["unaware", "checking", "group", "handled_group"])
def test_a_loss_is_logged_once_without_a_traceback(run, any_server, key, caplog, kind):
    async def checking(lock):
        try:
            await hang()
        finally:
            lock.ensure_held()

    async def group(lock, child=checking):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(child(lock))

    async def nested_groups(lock):
        await group(lock, group)

    async def handled_group(lock):
        with contextlib.suppress(Exception):  # before Python 3.13, the task still counts as cancelling
            await group(lock, fail)
        await hang()

    async def main(client):
        work = {
            "unaware": hang,
            "checking": checking,
            "group": nested_groups,
            "handled_group": handled_group,
        }[kind]
        async with leading(client, key, work, interval=INTERVAL) as leader:
            await leader.has_begun()
            await iterations(10)
            await client.delete(key)
            assert not await leader.locks[0].owned()
            await leader.timers.fire(REJOIN)
            await leader.has_begun(2)
            assert count(caplog, "was lost") == len(told(caplog)) == 1 and not tracebacks(caplog)

    run(main, any_server)


@pytest.mark.parametrize("error", [KeyError, LockLostError, "group"])
def test_another_error_after_a_loss_is_logged(run, any_server, key, caplog, error):
    async def work(lock):
        try:
            await hang()
        finally:
            if error != "group":
                raise error("not the leader's lock")
            loss = pytest.raises(LockLostError, lock.ensure_held).value
            raise ExceptionGroup("", [loss, KeyError("not the leader's lock")])  # noqa: F821

    async def main(client):
        async with leading(client, key, work) as leader:
            await leader.has_begun()
            leader.lose()
            await leader.timers.reach(REJOIN)
            (logged,) = tracebacks(caplog)
            assert "not the leader's lock" in logged

    run(main, any_server)


def test_failed_acquires_back_off_until_an_election(run, own_server, caplog, monkeypatch):
    pauses = []

    async def sleep(seconds):
        pauses.append(seconds)
        if len(pauses) == 6:
            own_server.admin().execute_command("ACL SETUSER app on >sesame-42 ~* &* +@all")
        if count(caplog, "has returned"):
            await hang()

    async def main(client):
        task = asyncio.create_task(run_as_leader(client, "lock:leader", succeed))
        await aeventually(lambda: len(pauses) == 7, HANG_TIMEOUT)
        task.cancel()

    monkeypatch.setattr("aioredlock_c.leader.sleep", sleep)
    run(main, own_server, username="app", password="sesame-42")
    assert all(
        most / 2 <= pause <= most for pause, most in zip(pauses, [2, 4, 8, 10, 10, 10, 1], strict=True)
    )
    assert count(caplog, "could not acquire") == 6 and not tracebacks(caplog)
    assert "AuthenticationError" in caplog.text and "sesame-42" not in caplog.text


def test_a_failed_release_does_not_end_the_call(run, own_server, caplog):
    async def work(lock):
        own_server.admin().execute_command("ACL SETUSER default -@scripting")

    async def main(client):
        async with leading(client, "lock:leader", work) as leader:
            await leader.timers.reach(REJOIN)
            assert count(caplog, "could not be released") == 1

    run(main, own_server)


def test_a_result_that_cannot_be_awaited_ends_the_call(run, any_server, key, caplog):
    async def main(client):
        with pytest.raises(TypeError, match="work must return an awaitable"):
            await run_as_leader(client, key, lambda lock: None, interval=INTERVAL)
        assert count(caplog, "must return an awaitable") == 1 and not await client.exists(key)

    run(main, any_server)


@pytest.mark.parametrize("place", ["work", "clean_up", "abandoned", "group", "acquire"])
def test_a_signal_handlers_exception_ends_the_call(run, any_server, key, place, request, monkeypatch, caplog):
    def time_out(*_):
        raise TimeoutError("from the handler")

    async def work(lock):
        signal.raise_signal(signal.SIGTERM)

    async def clean_up(lock):
        try:
            await lock.redis.delete(key)
            await lock.owned()
            await hang()
        finally:
            await work(lock)

    async def group(lock):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(work(lock))
            tasks.create_task(fail(lock))

    async def abandoned(lock):
        while lock.is_locked():
            with contextlib.suppress(asyncio.CancelledError):
                await iterations(1)
        async with Lock(lock.redis, key) as successor:
            await successor.owned()  # after this reply, the leader has finished its release
        await work(lock)

    async def main(client):
        works = {"work": work, "clean_up": clean_up, "abandoned": abandoned, "group": group, "acquire": hang}
        limits = {"work_timeout": 0.05, "stop_timeout": 0} if place == "abandoned" else {}
        if place == "acquire":
            monkeypatch.setattr(
                "aioredlock_c._api.aio_base.pinned", lambda _: signal.raise_signal(signal.SIGTERM)
            )
        with pytest.raises(Exception) as raised:
            await run_as_leader(client, key, works[place], **limits)
        assert "from the handler" in repr(raised.value)
        assert place == "acquire" or count(caplog, "from the handler") == 1

    previous = signal.signal(signal.SIGTERM, time_out)
    request.addfinalizer(lambda: signal.signal(signal.SIGTERM, previous))
    run(main, any_server)


def test_the_work_can_exit_the_program(run, any_server, key, caplog):
    async def work(lock):
        sys.exit(3)

    with pytest.raises(SystemExit, match="3"):
        run(lambda client: run_as_leader(client, key, work), any_server)
    gc.collect()
    assert "never retrieved" not in caplog.text and not told(caplog)


# ---- stopping the work ----


def test_a_cancellation_ends_the_wait_for_the_lock(run, any_server, key):
    async def main(client):
        async with Lock(client, key):
            async with leading(client, key, hang) as leader:
                await aeventually(lambda: stats(client)["waiting_now"])
            assert not leader.locks and not stats(client)["waiting_now"]

    run(main, any_server)


@pytest.mark.wall_clock
def test_by_default_a_clean_up_has_time_to_finish(run, any_server, key):
    async def main(client):
        async def work(lock):
            task.cancel()
            try:
                await hang()
            finally:
                await client.blpop(f"{key}:empty", 0.05)
                await client.set(f"{key}:cleaned", 1)

        await asyncio.wait([task := asyncio.create_task(run_as_leader(client, key, work))])
        assert await client.delete(f"{key}:cleaned")

    run(main, any_server)


@pytest.mark.parametrize("then", ["stop_timeout", "cancel", "loss"])
def test_clean_ups_that_hang_keep_the_lock_until_they_are_interrupted(run, any_server, key, caplog, then):
    async def main(client):
        async with leading(client, key, hang_in_clean_ups) as leader:
            await leader.has_begun()
            leader.task.cancel()
            await leader.timers.reach(STOP_TIMEOUT)
            assert await leader.locks[0].owned()
            if then == "stop_timeout":
                await leader.timers.fire(STOP_TIMEOUT)
            else:
                leader.task.cancel() if then == "cancel" else leader.lose()
            await leader.has_ended()
            assert leader.task.cancelled() and not count(caplog, "is abandoned")

    run(main, any_server)


@pytest.mark.parametrize("reason", ["timeout", "loss"])
def test_a_replica_does_not_join_again_while_abandoned_work_runs(run, any_server, key, caplog, reason):
    async def main(client):
        async with leading(client, key, work := Stubborn()) as leader:
            await leader.has_begun()
            leader.lose() if reason == "loss" else await leader.timers.fire(WORK_TIMEOUT)
            await leader.timers.fire(STOP_TIMEOUT)
            await aeventually(lambda: count(caplog, "is abandoned") == 1)
            async with Lock(client, key):
                assert work.cancellations == 1 + LAST_CANCELLATIONS
            assert not leader.timers.is_set(REJOIN) and len(leader.locks) == 1
            work.end.set_exception(KeyError("much later"))
            await leader.timers.fire(REJOIN)
            assert "much later" in tracebacks(caplog)[-1]
            await leader.has_begun(2)

    run(main, any_server)


@pytest.mark.parametrize("stoppable", [True, False])
def test_an_anyio_scope_stops_the_work_or_warns(run, any_server, key, caplog, stoppable):
    async def main(client):
        stubborn, ended = Stubborn(), []

        async def work(lock):
            scope.cancel()
            try:
                await (hang_in_clean_ups if stoppable else stubborn)(lock)
            finally:
                ended.append(True)

        with anyio.CancelScope() as scope:
            await run_as_leader(client, key, work, stop_timeout=STOP_TIMEOUT)
        assert (len(ended), count(caplog, "is abandoned")) == ((1, 0) if stoppable else (0, 1))

    run(main, any_server)


def test_the_work_may_return_a_future(run, any_server, key, caplog):
    async def main(client):
        async with leading(client, key, lambda lock: asyncio.gather(hang(), hang())) as leader:
            await leader.has_begun()
        assert leader.task.cancelled() and not told(caplog)

    run(main, any_server)


@pytest.mark.parametrize("steps", range(4))
def test_a_cancellation_that_wait_for_swallows_is_repeated_at_once(run, any_server, key, steps):
    async def main(client):
        began = asyncio.Event()

        async def work(lock):
            began.set()
            while True:
                await asyncio.wait_for(iterations(1), HANG_TIMEOUT)  # as redis-py sends a command

        async with leading(client, key, work) as leader:
            await began.wait()
            await iterations(steps)
            leader.task.cancel()
            await leader.has_ended()

    run(main, any_server)
