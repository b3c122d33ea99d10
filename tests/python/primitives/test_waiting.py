"""Tasks of one process wait for one key: their order, the local hand-off, and the commands that they send."""

from __future__ import annotations

import asyncio
import gc
import time
from typing import Any

import pytest
from conftest import Run
from support.clients import Client, free, held_by_another, on_server, value_of
from support.exclusion import assert_exclusive, assert_owns
from support.losing import LONG_LEASE, skip_time
from support.monitor import Monitor
from support.servers import Server
from support.waiting import EVENT_TIMEOUT, aeventually, iterations, takes

from aioredlock_c import LockNotOwnedError, Redisson

pytestmark = pytest.mark.portable


async def start_waiting(locks: list[Redisson]) -> list[asyncio.Task[bool]]:
    """Start one task in acquire() for each lock, in this order."""
    tasks = []
    for lock in locks:
        tasks.append(asyncio.create_task(lock.acquire()))
        await iterations(1)
    return tasks


def waiters(redis: Client, key: str, count: int, **options: Any) -> list[Redisson]:
    return [Redisson(redis, key=key, **{"retry_count": None, **options}) for _ in range(count)]


def test_a_waiting_task_is_not_garbage_collected(run: Run, server: Server, key: str) -> None:
    """asyncio refers to tasks weakly, so the awaited object must keep its task alive, as a socket does."""

    async def main(redis: Client) -> None:
        done: list[int] = []

        async def use(number: int) -> None:
            async with Redisson(redis, key=key, retry_count=None) as lock:
                await lock.extend(20)
            done.append(number)

        for number in range(5):
            asyncio.create_task(use(number))
        await aeventually(lambda: gc.collect() >= 0 and len(done) == 5)

    run(main, server)


def test_first_come_first_served(run: Run, server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        order: list[int] = []

        async def use(number: int, lock: Redisson) -> None:
            async with lock:
                order.append(number)
                await iterations(2)

        async with Redisson(redis, key=key):
            tasks = []
            for number, lock in enumerate(waiters(redis, key, 20)):
                tasks.append(asyncio.create_task(use(number, lock)))
                await iterations(1)
        await asyncio.gather(*tasks)
        assert order == list(range(20))

    run(main, server)


@pytest.mark.mutual_exclusion
def test_twenty_waiters_each_see_their_own_token(run: Run, server: Server, key: str) -> None:
    async def main(redis: Client) -> list[str]:
        tokens: list[str] = []

        async def use(lock: Redisson) -> None:
            async with lock:
                assert await redis.get(on_server(key)) == lock.uuid().encode()
                assert lock.is_locked()
                tokens.append(lock.uuid())

        await asyncio.gather(*map(use, waiters(redis, key, 20)))
        return tokens

    with Monitor(server) as monitor:
        tokens = run(main, server)
        sets = monitor.of("SET", on_server(key))
    assert len(tokens) == 20
    # A local hand-off keeps the token, so there are fewer tokens than holders.
    assert len(set(tokens)) < 20
    assert {words.words[2] for words in sets} >= set(tokens)


@pytest.mark.wall_clock
def test_a_hand_off_needs_no_round_trip(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        first, second = waiters(redis, key, 2)
        assert await first.acquire()
        (task,) = await start_waiting([second])
        releasing = first.release()
        with pytest.raises(StopIteration):  # done without waiting for anything
            releasing.send(None)
        await iterations(2)
        assert_exclusive(not first.is_locked())
        assert task.done() and second.is_locked()
        assert_owns(second, value_of(any_server, key))
        assert first.uuid() == second.uuid()
        await second.release()

    with Monitor(any_server) as monitor:
        run(main, any_server)
        assert len(monitor.of("SET", on_server(key))) == 1


@pytest.mark.wall_clock
def test_a_waiter_cancelled_during_the_hand_off_passes_the_lock_on(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        first, second, third = waiters(redis, key, 3)
        assert await first.acquire()
        tasks = await start_waiting([second, third])
        releasing = first.release()
        with pytest.raises(StopIteration):
            releasing.send(None)
        tasks[0].cancel()
        with pytest.raises(asyncio.CancelledError):
            await tasks[0]
        assert await asyncio.wait_for(tasks[1], 5) is True
        assert_exclusive(not second.is_locked())
        assert_owns(third, value_of(any_server, key))
        await third.release()
        assert value_of(any_server, key) is None

    run(main, any_server)


def test_the_last_waiter_cancelled_during_the_hand_off_leaves_no_key(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        first, second = waiters(redis, key, 2)
        assert await first.acquire()
        (task,) = await start_waiting([second])
        await first.release()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await aeventually(lambda: value_of(any_server, key) is None, 3)
        assert await second.acquire()
        await second.release()

    run(main, any_server)


def test_a_second_release_by_the_former_holder_spares_its_successor(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        first, second = waiters(redis, key, 2)
        assert await first.acquire()
        (task,) = await start_waiting([second])
        await first.release()
        assert await task
        with pytest.raises(LockNotOwnedError):
            await first.release()
        with pytest.raises(LockNotOwnedError):
            await first.extend(60)
        await iterations(5)
        assert second.is_locked()
        assert value_of(any_server, key) == second.uuid()
        await second.release()

    run(main, any_server)


@pytest.mark.slow
@pytest.mark.parametrize(("first_ex", "second_ex"), [(3.0, 1.0), (1.0, 3.0)])
@pytest.mark.exact
@pytest.mark.wall_clock
def test_no_key_outlives_its_holders_ex(
    run: Run, any_server: Server, key: str, first_ex: float, second_ex: float
) -> None:
    async def main(redis: Client) -> None:
        holding: list[float] = []  # the ex of the current holder
        entered: list[Redisson] = []
        done = asyncio.Event()

        async def hold(ex: float) -> None:
            async with Redisson(redis, key=key, ex=ex, retry_count=None) as lock:
                assert lock is not None
                assert_exclusive(not any(other.is_locked() for other in entered))
                entered.append(lock)
                holding.append(ex)
                await asyncio.sleep(0.5 * ex)  # it is renewed once
                assert_owns(lock, value_of(any_server, key))
                assert holding.pop() == ex

        async def watch() -> int:
            samples = 0
            while not done.is_set():
                before = list(holding)
                left = await redis.pttl(on_server(key))
                if before and before == holding:
                    samples += 1
                    assert 0 < left <= before[0] * 1000
                await asyncio.sleep(0.005)
            return samples

        watching = asyncio.create_task(watch())
        first = asyncio.create_task(hold(first_ex))
        await aeventually(lambda: holding)
        await asyncio.gather(first, hold(second_ex))
        done.set()
        assert await watching > 10

    run(main, any_server)


def test_a_lease_longer_than_the_waiters_ex_is_not_handed_off(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        long, short = Redisson(redis, key=key, ex=30), Redisson(redis, key=key, ex=2, retry_count=None)
        assert await long.acquire()
        (task,) = await start_waiting([short])
        await long.release()
        assert await asyncio.wait_for(task, 5)
        assert short.uuid() != long.uuid()
        assert 0 < any_server.admin().pttl(on_server(key)) <= 2000
        await short.release()

    run(main, any_server)


def test_a_lost_lease_is_not_handed_off(run: Run, server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        first, second = waiters(redis, key, 2, ex=LONG_LEASE)
        async with first:
            (task,) = await start_waiting([second])
            free(server, key)
            skip_time(LONG_LEASE / 2)  # until a renewal
            # The waiter proceeds at once, although the former holder is still in its block.
            assert await asyncio.wait_for(task, EVENT_TIMEOUT) is True
            assert_exclusive(not first.is_locked())
            assert second.uuid() != first.uuid()
            assert value_of(server, key) == second.uuid()
        assert second.is_locked()
        assert value_of(server, key) == second.uuid()
        await second.release()

    run(main, server)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_twenty_waiters_poll_as_five_clients(run: Run, any_server: Server, key: str) -> None:
    held_by_another(any_server, key)

    async def main(redis: Client) -> None:
        async with Redisson(redis, key=f"{key}-warm-up"):
            pass
        locks = waiters(redis, key, 20)
        tasks = await start_waiting(locks)
        await asyncio.sleep(1.2)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    with Monitor(any_server) as monitor:
        run(main, any_server)
        sets = monitor.of("SET", on_server(key))
    free(any_server, key)
    # Each such client waits 0.02 to 0.1 s three times, and then 0.06 s longer each time, up to 0.5 s.
    assert 12 <= len(sets) <= 60
    for this, following in zip(sets, sets[1:], strict=False):
        assert following.at - this.at > 0.003


@pytest.mark.wall_clock
def test_a_waiter_behind_a_local_holder_sends_no_attempt(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key):
            lock = Redisson(redis, key=key, retry_count=5, sleeptime_l=0.02, sleeptime_h=0.02)
            # The waiter still follows the documented retry schedule.
            assert await takes(5 * 0.02 + 0.02 * 3 - 0.005, 0.3, lock.acquire) is False

    with Monitor(any_server) as monitor:
        run(main, any_server)
        assert len(monitor.of("SET", on_server(key))) == 1


def test_a_timeout_in_the_middle_of_the_queue_spares_later_waiters(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        first, last = waiters(redis, key, 2)
        middle = Redisson(redis, key=key, blocking_timeout=0.1)
        assert await first.acquire()
        tasks = await start_waiting([middle, last])
        assert await tasks[0] is False
        await first.release()
        assert await tasks[1] is True
        await last.release()

    run(main, any_server)


def test_blocking_false_sends_nothing_while_this_process_holds_or_waits(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key):
            assert await Redisson(redis, key=key).acquire(blocking=False) is False
        held_by_another(any_server, key)
        (task,) = await start_waiting(waiters(redis, key, 1, sleeptime_l=5, sleeptime_h=5))
        await iterations(5)
        assert await Redisson(redis, key=key).acquire(blocking=False) is False
        task.cancel()
        await asyncio.wait([task])
        free(any_server, key)

    with Monitor(any_server) as monitor:
        run(main, any_server)
        assert len(monitor.of("SET", on_server(key))) <= 4  # the two holders, and one for each waiter


@pytest.mark.wall_clock
def test_local_hand_offs_do_not_starve_a_polling_client(run: Run, server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        ended = asyncio.Event()

        async def saturate() -> None:
            while not ended.is_set():
                async with Redisson(redis, key=key, retry_count=None):
                    await asyncio.sleep(0.003)

        tasks = [asyncio.create_task(saturate()) for _ in range(4)]
        for _ in range(3):  # a polling client gets the lock repeatedly
            end = time.monotonic() + 5
            while not await redis.set(on_server(key), "stranger", nx=True, px=60_000):
                assert time.monotonic() < end
                await asyncio.sleep(0.002)
            await asyncio.sleep(0.02)
            assert_exclusive(await redis.get(on_server(key)) == b"stranger")
            await redis.delete(on_server(key))
        ended.set()
        await asyncio.gather(*tasks)

    run(main, server)


def test_an_uncontended_task_never_backs_off(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        start = time.monotonic()
        for _ in range(300):
            async with Redisson(redis, key=key, sleeptime_l=0.5, sleeptime_h=0.5) as lock:
                assert lock is not None
        assert time.monotonic() - start < 30

    run(main, any_server)


@pytest.mark.mutual_exclusion
def test_a_thousand_tasks_on_one_key_all_acquire(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> int:
        inside = count = 0

        async def use(lock: Redisson) -> None:
            nonlocal inside, count
            for _ in range(3):
                async with lock as entered:
                    assert entered is lock
                    inside += 1
                    assert inside == 1
                    await asyncio.sleep(0)
                    inside -= 1
                    count += 1

        await asyncio.gather(*map(use, waiters(redis, key, 1000)))
        return count

    assert run(main, any_server) == 3000


def test_a_self_deadlock_raises_or_is_logged(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key):
            with pytest.raises(RuntimeError, match="already held by the current task"):
                await Redisson(redis, key=key, retry_count=None).acquire()
            assert caplog.messages == []
            assert not await Redisson(redis, key=key).acquire(blocking_timeout=0.05)
            assert len(caplog.messages) == 1 and "is waiting for it again" in caplog.messages[0]
            other = asyncio.create_task(Redisson(redis, key=key, retry_count=None).acquire())
            await asyncio.sleep(0.05)
            assert not other.done()
        assert await other
        free(any_server, key)

    run(main, any_server)


def test_a_new_task_is_not_mistaken_for_a_finished_holder(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    """A fixture or a start-up task enters and finishes. A later task may get the same memory address."""

    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)

        async def enter() -> None:
            await lock.__aenter__()

        await asyncio.create_task(enter())
        for _ in range(20):
            assert not await asyncio.create_task(Redisson(redis, key=key).acquire(blocking_timeout=0.005))
        await lock.__aexit__(None, None, None)

    run(main, any_server)
    assert caplog.messages == []
