"""An on_lost callback runs on the event loop, in the context of the acquire, at most once for each hold."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import sys
import threading
import weakref
from collections.abc import Callable
from typing import Any

import pytest
import redis.asyncio
from conftest import Run
from support.clients import Client, free, held_by_another, value_of
from support.losing import LONG_LEASE, outlive, skip_time
from support.programs import run_clean
from support.proxied import proxy_before, via
from support.servers import Server
from support.waiting import HANG_TIMEOUT, aeventually, iterations

from aioredlock_c import Lock, LockLostError, LockNotOwnedError, Redisson, aclose, stats

Calls = list[tuple[Redisson, LockLostError]]


def recorder() -> tuple[Calls, Callable[[Redisson, LockLostError], None]]:
    """Return a list, and a callback that appends its arguments to that list."""
    calls: Calls = []

    def on_lost(lock: Redisson, error: LockLostError) -> None:
        calls.append((lock, error))

    return calls, on_lost


def test_the_callback_runs_for_each_lost_hold_of_one_object(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        calls, on_lost = recorder()
        lock = Redisson(redis, key=key, ex=LONG_LEASE, on_lost=on_lost, stall_limit=0)
        for count in (1, 2, 3):
            assert await lock.acquire()
            outlive(any_server, lock)
            assert not lock.is_locked()
            await iterations(3)
            assert len(calls) == count
        async with lock:
            pass
        await iterations(5)
        assert len(calls) == 3

    run(main, any_server)


@pytest.mark.parametrize(
    "method", ["is_locked", "remaining", "ensure_held", "repr", "release", "extend", "exit"]
)
def test_the_callback_never_runs_inside_a_method_call(
    run: Run, any_server: Server, key: str, method: str
) -> None:
    """Whichever method detects the expiry, the callback runs later, from the event loop."""

    async def main(redis: Client) -> None:
        inside = False
        calls: list[bool] = []
        lock = Redisson(redis, key=key, ex=LONG_LEASE, on_lost=lambda *_: calls.append(inside), stall_limit=0)

        async def call_method() -> None:
            nonlocal inside
            inside = True
            try:
                if method in ("release", "extend"):
                    await (lock.release() if method == "release" else lock.extend(1))
                elif method == "exit":
                    await lock.__aexit__(None, None, None)
                else:
                    repr(lock) if method == "repr" else getattr(lock, method)()
            except LockLostError:
                pass
            inside = False

        if method == "exit":
            await lock.__aenter__()
        else:
            assert await lock.acquire()
        outlive(any_server, lock)
        await call_method()
        assert calls == []
        await iterations(5)
        assert calls == [False]

    run(main, any_server)


def test_the_callback_runs_even_if_the_hold_has_ended_meanwhile(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        calls, on_lost = recorder()
        async with Redisson(redis, key=key, ex=LONG_LEASE, on_lost=on_lost, stall_limit=0) as lock:
            assert lock is not None
            outlive(any_server, lock)
            assert not lock.is_locked()
        assert calls == []
        await iterations(3)
        assert [item[0] for item in calls] == [lock]

        second = Redisson(redis, key=key, ex=LONG_LEASE, on_lost=on_lost, stall_limit=0)
        assert await second.acquire()
        outlive(any_server, second)
        assert not second.is_locked()
        assert await second.acquire()  # the same object holds again, and that hold is not lost
        await iterations(3)
        assert [item[0] for item in calls] == [lock, second]
        await second.release()
        await iterations(3)
        assert len(calls) == 2

    run(main, any_server)


def test_the_lock_is_kept_alive_until_the_callback_runs(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        calls, on_lost = recorder()
        lock: Redisson | None = Redisson(redis, key=key, ex=LONG_LEASE, on_lost=on_lost, stall_limit=0)
        assert lock is not None and await lock.acquire()
        outlive(any_server, lock)
        assert not lock.is_locked()
        alive = weakref.ref(lock)
        lock = None
        gc.collect()
        assert alive() is not None
        await iterations(3)
        assert len(calls) == 1
        calls.clear()
        await iterations(3)
        gc.collect()
        assert alive() is None

    run(main, any_server)


def test_the_callback_runs_in_the_context_of_the_acquire(run: Run, any_server: Server, key: str) -> None:
    variable: contextvars.ContextVar[str] = contextvars.ContextVar("variable", default="none")
    seen: list[str] = []

    async def acquiring(lock: Redisson) -> None:
        variable.set(lock.key)
        assert await lock.acquire()

    async def main(redis: Client) -> None:
        def on_lost(lock: Redisson, error: LockLostError) -> None:
            seen.append(variable.get())
            variable.set("changed by the callable")

        async def on_lost_too(lock: Redisson, error: LockLostError) -> None:
            seen.append(variable.get())

        one = Redisson(redis, key=f"{key}-1", ex=LONG_LEASE, on_lost=on_lost, stall_limit=0)
        two = Redisson(redis, key=f"{key}-2", ex=LONG_LEASE, on_lost=on_lost_too, stall_limit=0)
        await asyncio.gather(acquiring(one), acquiring(two))
        variable.set("the observer")
        outlive(any_server, two)
        assert not one.is_locked() and not two.is_locked()
        await aeventually(lambda: len(seen) == 2)
        assert variable.get() == "the observer"

    run(main, any_server)
    assert sorted(seen) == [f"{key}-1", f"{key}-2"]


def test_the_task_of_an_async_callback_is_kept_alive_until_it_ends(
    run: Run, any_server: Server, key: str
) -> None:
    """Only the task refers to the future that it awaits, so a garbage collection could destroy both."""

    async def main(redis: Client) -> None:
        begun, ended = asyncio.Event(), asyncio.Event()
        tasks: list[weakref.ref[Any]] = []
        waiting: list[weakref.ref[Any]] = []

        async def on_lost(lock: Redisson, error: LockLostError) -> None:
            task = asyncio.current_task()
            assert task is not None
            tasks.append(weakref.ref(task))
            begun.set()
            future = asyncio.get_running_loop().create_future()
            waiting.append(weakref.ref(future))
            await future
            ended.set()

        lock = Redisson(redis, key=key, ex=LONG_LEASE, on_lost=on_lost, stall_limit=0)
        assert await lock.acquire()
        outlive(any_server, lock)
        assert not lock.is_locked()
        del lock
        await asyncio.wait_for(begun.wait(), HANG_TIMEOUT)
        await aclose(redis)
        gc.collect()
        future = waiting[0]()
        assert future is not None
        future.set_result(None)
        await asyncio.wait_for(ended.wait(), HANG_TIMEOUT)
        del future
        await iterations(3)
        gc.collect()
        assert tasks[0]() is None  # the finished task is not kept

    run(main, any_server)


def test_the_callback_can_acquire_again_except_inside_a_block(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        results: list[bool] = []

        async def on_lost(lock: Redisson, error: LockLostError) -> None:
            results.append(await lock.acquire(blocking_timeout=HANG_TIMEOUT))

        lock = Redisson(redis, key=key, ex=LONG_LEASE, on_lost=on_lost)
        assert await lock.acquire()
        token = lock.uuid()
        held_by_another(any_server, key)
        skip_time(LONG_LEASE / 2)  # until a renewal
        await aeventually(lambda: stats(redis)["waiting_now"])
        free(any_server, key)
        await aeventually(lambda: results)
        assert results == [True]
        assert lock.is_locked() and lock.uuid() != token
        lock.ensure_held()
        await lock.release()

        held = False
        refused: list[type[BaseException]] = []

        async def inside_a_block(lock: Redisson, error: LockLostError) -> None:
            try:
                await lock.acquire()
            except RuntimeError as error_of_acquire:
                refused.append(type(error_of_acquire))

        async with Redisson(redis, key=key, ex=LONG_LEASE, on_lost=inside_a_block) as entered:
            held = entered is not None
            free(any_server, key)
            skip_time(LONG_LEASE / 2)
            await aeventually(lambda: refused)
        assert held and refused == [RuntimeError]

    run(main, any_server)


class BrokenError(Exception):
    pass


@pytest.mark.parametrize("kind", ["function", "coroutine", "returns a value"])
def test_an_exception_goes_to_the_loops_handler(run: Run, any_server: Server, key: str, kind: str) -> None:
    async def main(redis: Client) -> None:
        contexts: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: contexts.append(context))

        async def failing(lock: Redisson, error: LockLostError) -> None:
            await asyncio.sleep(0)
            raise BrokenError(lock.key)

        def on_lost(lock: Redisson, error: LockLostError) -> object:
            if kind == "function":
                raise BrokenError(lock.key)
            return failing(lock, error) if kind == "coroutine" else object()

        lock = Redisson(redis, key=key, ex=LONG_LEASE, on_lost=on_lost, stall_limit=0)
        assert await lock.acquire()
        outlive(any_server, lock)
        assert not lock.is_locked()
        await iterations(6)
        gc.collect()
        if kind == "returns a value":
            assert contexts == []
        else:
            (context,) = contexts
            assert isinstance(context["exception"], BrokenError) and str(context["exception"]) == key
            assert "on_lost" in context["message"]
        assert await lock.acquire()  # the connection still works
        await lock.release()

    run(main, any_server)


def test_a_cancelled_callback_task_is_not_an_error(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        contexts: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: contexts.append(context))
        tasks: list[asyncio.Task[Any]] = []

        async def on_lost(lock: Redisson, error: LockLostError) -> None:
            task = asyncio.current_task()
            assert task is not None
            tasks.append(task)
            await asyncio.sleep(60)

        lock = Redisson(redis, key=key, ex=LONG_LEASE, on_lost=on_lost, stall_limit=0)
        assert await lock.acquire()
        outlive(any_server, lock)
        assert not lock.is_locked()
        await aeventually(lambda: tasks)
        tasks[0].cancel()
        await iterations(3)
        assert tasks[0].cancelled() and contexts == []

    run(main, any_server)


def test_a_loss_found_by_another_thread_is_reported_on_the_loop(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        threads: list[int] = []
        lock = Redisson(
            redis,
            key=key,
            ex=LONG_LEASE,
            on_lost=lambda *_: threads.append(threading.get_ident()),
            stall_limit=0,
        )
        assert await lock.acquire()
        outlive(any_server, lock)
        observer = threading.Thread(target=lock.is_locked)
        observer.start()
        observer.join()
        assert threads == []
        await aeventually(lambda: threads)
        assert threads == [threading.get_ident()]

    run(main, any_server)


@pytest.mark.parametrize("way", ["release", "exit", "exit of a Lock"])
def test_a_loss_found_by_the_release_reaches_the_callback(
    run: Run, server: Server, key: str, way: str
) -> None:
    """The release finds another token. release() raises, and the callback runs too."""

    async def main(redis: Client) -> None:
        calls, on_lost = recorder()
        lock = Redisson(redis, key=key, on_lost=on_lost)
        if way == "exit":
            async with lock:
                held_by_another(server, key)
        elif way == "exit of a Lock":
            with pytest.raises(LockLostError, match="was lost: "):
                async with Lock(redis, lock.name, on_lost=lambda _, error: on_lost(lock, error)):
                    held_by_another(server, key)
        else:
            assert await lock.acquire()
            held_by_another(server, key)
            with pytest.raises(LockLostError, match="was lost: "):
                await lock.release()
            with pytest.raises(LockLostError):
                await lock.release()
        await iterations(3)
        assert len(calls) == 1
        assert "was lost: " in str(calls[0][1])
        assert value_of(server, key) == "another"
        free(server, key)

    run(main, server)


def test_a_retried_release_reports_no_loss(run: Run, any_server: Server, key: str) -> None:
    """The first RELEASE ran but its reply was lost, so the retry finds no key. That is not a loss."""

    async def main() -> None:
        with proxy_before(any_server) as proxy:
            calls, on_lost = recorder()
            async with via(proxy) as client, Redisson(client, key=key, on_lost=on_lost):
                proxy.cut_at("RELEASE", 0)
            await iterations(3)
            assert calls == []

    run(main)


@pytest.mark.portable
def test_cancel_needs_python_3_11() -> None:
    client = redis.asyncio.Redis(port=1)
    if sys.version_info >= (3, 11):
        assert not Redisson(client, on_lost="cancel").is_locked()
    else:
        with pytest.raises(ValueError, match=r"on_lost.*3\.11"):
            Redisson(client, on_lost="cancel")


def test_a_release_or_aclose_is_not_reported_as_a_loss(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(redis: Client) -> None:
        calls, on_lost = recorder()
        async with Redisson(redis, key=key, ex=LONG_LEASE, on_lost=on_lost):
            skip_time(LONG_LEASE / 2)
            await aeventually(lambda: stats(redis)["renewals"] or stats(redis)["standby_renewals"])
        async with Redisson(redis, key=key, on_lost=on_lost) as lock:
            assert lock is not None
            await aclose(redis)  # the application has ended the hold itself
            assert not lock.is_locked()
        with pytest.raises(LockNotOwnedError) as raised:
            await lock.release()
        assert not isinstance(raised.value, LockLostError)
        await iterations(3)
        assert calls == []

    run(main, any_server)


def test_a_cycle_through_the_callback_is_collected(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        alive: list[weakref.ref[Any]] = []

        def cycle(lost: bool) -> Redisson:
            locks: list[Redisson] = []
            lock = Redisson(redis, key=key, ex=LONG_LEASE, on_lost=lambda *_: locks, stall_limit=0)
            locks.append(lock)
            alive.append(weakref.ref(lock))
            return lock

        cycle(False)
        used = cycle(True)
        assert await used.acquire()
        await used.release()
        del used
        lost = cycle(True)
        assert await lost.acquire()
        outlive(any_server, lost)
        assert not lost.is_locked()
        await iterations(3)
        del lost
        gc.collect()
        assert [reference() for reference in alive] == [None] * 3

    run(main, any_server)


ENDING = """
import asyncio, sys, time
import redis.asyncio
from aioredlock_c import Redisson
from support.exclusion import assert_exclusive

async def on_lost(lock, error):
    await asyncio.sleep(3600)

async def main(port, key):
    client = redis.asyncio.Redis(port=port)
    locks = [Redisson(client, key=f"{key}-{n}", ex=0.1, on_lost=on_lost, stall_limit=0) for n in range(10)]
    assert await asyncio.gather(*(lock.acquire() for lock in locks)) == [True] * 10
    time.sleep(0.2)
    assert_exclusive(not any(lock.is_locked() for lock in locks))
    for _ in range(int(sys.argv[3])):
        await asyncio.sleep(0)
    await client.aclose()

asyncio.run(main(int(sys.argv[1]), sys.argv[2]))
"""


@pytest.mark.parametrize("iterations_left", [0, 1, 2, 5])
@pytest.mark.wall_clock
def test_a_program_that_exits_with_pending_callbacks_prints_only_the_losses(
    any_server: Server, key: str, iterations_left: int
) -> None:
    assert run_clean(ENDING, any_server.port, key, iterations_left, allows_losses=True) == ""
