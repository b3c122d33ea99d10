"""Faults in the application: exceptions at awkward moments, unusual tasks, and calls from other threads."""

from __future__ import annotations

import asyncio
import gc
import logging
import sys
import threading
import time
import warnings
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
from conftest import Run, keys_left, run_on_loop
from support.clients import Client, free, held_by_another, make_client, value_of
from support.exclusion import assert_owns
from support.losing import LONG_LEASE, skip_time
from support.programs import run_clean
from support.seed import SEED
from support.servers import Server
from support.waiting import HANG_TIMEOUT, aeventually, eventually

from aioredlock_c import Redisson

pytestmark = pytest.mark.portable


# ---- exceptions in the task step that receives the lock ----

FATAL: dict[str, type[BaseException]] = {"interrupt": KeyboardInterrupt, "exit": SystemExit}


@pytest.mark.parametrize("kind", list(FATAL))
@pytest.mark.parametrize("waits", [False, True], ids=["from the server", "handed off"])
def test_keyboard_interrupt_and_system_exit_propagate_and_release(
    loop_kind: str, any_server: Server, key: str, kind: str, waits: bool
) -> None:
    client = make_client(any_server)
    entered: list[int] = []

    async def use(number: int) -> None:
        async with Redisson(client, key=key, retry_count=None):
            entered.append(number)
            if number == 1:
                raise FATAL[kind]("the end")
            await asyncio.sleep(0.01)

    async def main() -> None:
        # Each caller is a separate task, so the wake-up runs its step directly.
        await asyncio.gather(*(use(number) for number in ((0, 1, 2) if waits else (1,))))

    with pytest.raises(FATAL[kind]):
        run_on_loop(loop_kind, main)
    assert entered[-1] == 1 or 2 in entered
    eventually(lambda: value_of(any_server, key) is None, 3)

    async def again() -> None:
        async with Redisson(client, key=key, retry_count=None) as lock:
            assert lock is not None

    run_on_loop(loop_kind, again)


def test_an_exception_after_a_hand_off_ends_only_its_own_task(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        reported: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: reported.append(context))

        async def use(number: int) -> int:
            async with Redisson(redis, key=key, retry_count=None):
                if number % 3 == 1:
                    raise ValueError(number)
                return number

        results = await asyncio.gather(*(use(number) for number in range(30)), return_exceptions=True)
        assert [type(result) for result in results] == [int, ValueError, int] * 10
        assert reported == []
        assert value_of(any_server, key) is None

    run(main, any_server)


def test_an_exception_in_a_done_callback_goes_to_the_loops_handler(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        reported: list[BaseException] = []
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda loop, context: reported.append(context["exception"]))
        held = Redisson(redis, key=key)
        assert await held.acquire()
        waiter: Any = Redisson(redis, key=key, retry_count=None).__aenter__()
        waiter.send(None)  # as a custom scheduler would
        waiter.add_done_callback(lambda done: 1 / 0)
        other = asyncio.create_task(Redisson(redis, key=key + "-2").acquire())
        await held.release()
        await aeventually(lambda: reported)
        assert [type(error) for error in reported] == [ZeroDivisionError]
        assert await other is True
        with pytest.raises(StopIteration) as done:
            waiter.send(None)
        await done.value.value.release()
        free(any_server, key + "-2")

    run(main, any_server)
    eventually(lambda: not keys_left(any_server, key))


# ---- a log handler that raises ----


class FailingHandler(logging.Handler):
    """A handler that does not catch the error of a full disk."""

    def emit(self, record: logging.LogRecord) -> None:
        raise OSError("no space left for the log")


@pytest.fixture
def broken_log() -> Any:
    logger, handler = logging.getLogger("aioredlock_c"), FailingHandler()
    logger.addHandler(handler)
    yield handler
    logger.removeHandler(handler)


def test_a_log_handler_that_raises_affects_no_lock(
    run: Run, any_server: Server, key: str, broken_log: logging.Handler
) -> None:
    """The loss is logged in the same dispatch that wakes a waiter."""
    seen: list[str] = []

    async def main(redis: Client) -> None:
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: seen.append(str(context["exception"]))
        )
        async with Redisson(redis, key=key, ex=LONG_LEASE) as lock:
            assert lock is not None
            kept = Redisson(redis, key=f"{key}-kept", ex=5 * LONG_LEASE)
            assert await kept.acquire()
            successor = Redisson(redis, key=key, ex=5 * LONG_LEASE, retry_count=None)
            waits = asyncio.create_task(successor.acquire())
            await asyncio.sleep(0)
            free(any_server, key)
            skip_time(LONG_LEASE / 2)  # until a renewal
            await aeventually(lambda: not lock.is_locked())
            assert await waits is True
            left = kept.remaining()
            skip_time(2 * LONG_LEASE)
            await aeventually(lambda: kept.remaining() > left)  # renewed
            assert value_of(any_server, kept.key) == kept.uuid()
            await kept.release()
        await successor.release()

    run(main, any_server)
    assert seen and all("no space left" in text for text in seen)


# ---- tasks that are implemented in Python ----


@pytest.mark.mutual_exclusion
def test_locks_work_in_pure_python_tasks(
    run: Run, any_server: Server, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The Python task class uses more of the future protocol than the C class does."""
    tasks_module: Any = asyncio.tasks
    task_class = tasks_module._PyTask
    if sys.version_info >= (3, 14):  # there, the client's asyncio.timeout finds only C tasks
        of_c, of_python = tasks_module.current_task, tasks_module._py_current_task
        monkeypatch.setattr(tasks_module, "current_task", lambda loop=None: of_c(loop) or of_python(loop))

    def factory(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> Any:
        return task_class(coroutine, loop=loop, **options)

    async def main(redis: Client) -> None:
        loop, count = asyncio.get_running_loop(), 0
        loop.set_task_factory(factory)

        async def use(lock: Redisson) -> None:
            nonlocal count
            async with lock as entered:
                assert entered is lock and value_of(any_server, key) == lock.uuid()
                seen = count
                await asyncio.sleep(0)
                count = seen + 1

        tasks = [loop.create_task(use(Redisson(redis, key=key, retry_count=None))) for _ in range(20)]
        assert {type(task) for task in tasks} == {task_class}
        await asyncio.wait(tasks)
        assert [task.exception() for task in tasks] == [None] * 20 and count == 20
        held_by_another(any_server, key)
        waits = loop.create_task(Redisson(redis, key=key, retry_count=None).acquire())
        late = loop.create_task(asyncio.wait_for(Redisson(redis, key=key, retry_count=None).acquire(), 0.05))
        bare = loop.create_task(Redisson(redis, key=f"{key}-bare").acquire())
        assert await bare is True
        waits.cancel("enough")
        with pytest.raises(asyncio.CancelledError):
            await waits
        with pytest.raises(asyncio.TimeoutError):
            await late
        free(any_server, key)
        free(any_server, f"{key}-bare")

    run(main, any_server)


# ---- other threads ----


def run_in_thread(body: Callable[[], object]) -> None:
    """Call the function on a new thread, and fail if it raises."""
    errors: list[BaseException] = []

    def guarded() -> None:
        try:
            body()
        except BaseException as error:
            errors.append(error)

    thread = threading.Thread(target=guarded)
    thread.start()
    thread.join(HANG_TIMEOUT)
    assert not thread.is_alive() and errors == []


@pytest.mark.wall_clock
def test_a_held_lock_that_is_collected_on_another_thread(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)
        assert await lock.acquire()
        box = [lock]
        del lock
        waits = asyncio.create_task(Redisson(redis, key=key, retry_count=None).acquire())
        await asyncio.sleep(0.01)
        with pytest.warns(ResourceWarning, match=key):
            await asyncio.get_running_loop().run_in_executor(None, box.clear)
            assert await asyncio.wait_for(waits, 2) is True
        free(any_server, key)

    run(main, any_server)


@pytest.mark.wall_clock
def test_a_waiter_that_is_destroyed_on_another_thread(run: Run, any_server: Server, key: str) -> None:
    """The waiter leaves the queue, or releases a lock that it was just handed. The next waiter acquires."""

    async def main(redis: Client) -> None:
        for handed_off in (False, True):
            held = Redisson(redis, key=key)
            assert await held.acquire()
            box: list[Any] = [Redisson(redis, key=key, retry_count=None).acquire()]
            box[0].send(None)
            successor = Redisson(redis, key=key, retry_count=None)
            task = asyncio.create_task(successor.acquire())
            await asyncio.sleep(0)
            if handed_off:
                await held.release()
            run_in_thread(box.clear)
            if not handed_off:
                await held.release()
            assert await asyncio.wait_for(task, 2) is True
            assert_owns(successor, value_of(any_server, key))
            await successor.release()

    run(main, any_server)


def test_a_cycle_with_a_held_lock_is_collected_on_another_thread(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        bag: dict[str, Any] = {}
        bag["lock"] = Redisson(redis, key=key, carry=bag)
        assert await bag["lock"].acquire()
        del bag
        with pytest.warns(ResourceWarning, match=key):
            run_in_thread(gc.collect)
            await aeventually(lambda: value_of(any_server, key) is None)

    gc.collect()
    run(main, any_server)


def test_a_client_collected_on_another_thread_closes_the_lock_connection(
    loop_kind: str, any_server: Server, key: str
) -> None:
    async def main() -> None:
        box = [make_client(any_server)]
        async with Redisson(box[0], key=key):
            pass
        assert any_server.new_connections()

        def drop() -> None:
            box.clear()
            gc.collect()

        run_in_thread(drop)
        await aeventually(lambda: not any_server.new_connections())

    run_on_loop(loop_kind, main)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_other_threads_can_read_the_state_of_a_lock(run: Run, any_server: Server, key: str) -> None:
    """is_locked() and similar methods work on any thread. Only awaiting is tied to the holder's loop."""

    async def main(redis: Client) -> None:
        stop = threading.Event()
        seen: set[bool] = set()

        def read_state(lock: Redisson) -> None:
            while not stop.is_set():
                seen.add(lock.is_locked())
                assert lock.remaining() >= 0.0 and lock.uuid() and repr(lock)

        lock = Redisson(redis, key=key, ex=0.2)
        threads = [threading.Thread(target=read_state, args=(lock,)) for _ in range(2)]
        for thread in threads:
            thread.start()
        try:
            for _ in range(20):
                async with lock:
                    await asyncio.sleep(0.001)
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        assert seen == {True, False}

    run(main, any_server)


def callers() -> list[str]:
    """Return the names of the calling functions, up to `main`."""
    frame, names = sys._getframe(), [""]
    while names[-1] != "main" and len(names) < 100:
        frame = frame.f_back  # type: ignore[assignment]
        names.append(frame.f_code.co_name)
    return names[1:]


async def new_coroutine() -> list[str]:
    return callers()


def create_during_collection() -> Coroutine[Any, Any, list[str]]:
    """Create a coroutine. Before CPython 3.12, a garbage collection runs during its creation."""
    thresholds = gc.get_threshold()
    gc.set_threshold(1)
    gc.enable()
    coroutine = new_coroutine()
    gc.set_threshold(*thresholds)
    return coroutine


@pytest.mark.wall_clock
def test_a_collection_during_coroutine_creation_leaves_the_stack_intact(
    run: Run, any_server: Server, key: str
) -> None:
    """CPython 3.11 can collect garbage while a frame is incomplete, and a loop in debug mode walks the stack."""

    async def main(redis: Client) -> None:
        loop = asyncio.get_running_loop()
        loop.set_debug(True)
        collected: list[Any] = []
        holder = Redisson(redis, key=key, ex=60)
        assert await holder.acquire()
        gc.collect()
        gc.disable()
        held = Redisson(redis, key=f"{key}-held", ex=60)
        assert await held.acquire()
        lock = Redisson(redis, key=key, retry_count=None)
        cycle: list[Any] = [held, lock.acquire()]
        cycle[1].send(None)
        cycle.append(cycle)
        weakref.finalize(lock, collected.append, True)
        del held, lock, cycle
        coroutine = create_during_collection()
        assert collected or sys.version_info >= (3, 12)
        assert await coroutine == ["new_coroutine", "main"]
        gc.collect()
        await aeventually(lambda: value_of(any_server, f"{key}-held") is None)
        await holder.release()

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        run(main, any_server, socket_timeout=0.3)


@pytest.mark.wall_clock
def test_an_interrupt_while_waking_the_loop_strands_no_waiter(any_server, key, monkeypatch) -> None:
    """Another thread processes a hand-off, and its attempt to wake the loop is interrupted.

    On the main thread the interrupt would be raised later. No handler runs on other threads, so it is only reported.
    """
    seen_in_thread: list[object] = []
    interrupts = iter([True, True])

    async def main() -> None:
        loop = asyncio.get_running_loop()
        call = loop.call_soon_threadsafe

        def interrupt_twice(*arguments: Any, **options: Any) -> Any:
            if next(interrupts, False):
                raise KeyboardInterrupt
            return call(*arguments, **options)

        async with make_client(any_server) as redis:
            lost = Redisson(redis, key=f"{key}-lost", ex=0.2, stall_limit=0)
            held = [Redisson(redis, key=key, ex=6)]
            successor = Redisson(redis, key=key, ex=6, retry_count=None)
            assert await lost.acquire() and await held[0].acquire()
            task = asyncio.create_task(successor.acquire())
            await asyncio.sleep(0.01)
            loop.call_soon_threadsafe = interrupt_twice  # type: ignore[method-assign,assignment]
            with pytest.warns(ResourceWarning, match=key):
                run_in_thread(held.clear)
            time.sleep(0.3)  # `lost` expires, so its is_locked() processes all pending events
            run_in_thread(lambda: seen_in_thread.append(lost.is_locked()))
            assert await asyncio.wait_for(task, 2)
            await successor.release()

    monkeypatch.setattr("sys.unraisablehook", lambda event: seen_in_thread.append(event.exc_type))
    asyncio.run(main())
    assert False in seen_in_thread and KeyboardInterrupt in seen_in_thread and next(interrupts, None) is None


# ---- how interpreters end ----

RANDOM = """
import asyncio, logging, os, random, sys
import redis.asyncio
from aioredlock_c import Redisson
logging.disable(logging.WARNING)  # "was never released"

for seed in range(4):  # in parallel, since they mostly wait
    if os.fork() == 0:
        break
else:
    sys.exit(any([os.wait()[1] for _ in range(4)]))

kind, port, key = sys.argv[1], int(sys.argv[2]), f"{sys.argv[3]}-{seed}"
dice = random.Random(int(sys.argv[4]) + seed)
client = redis.asyncio.Redis(host="127.0.0.1", port=port)
kept = []  # until the interpreter itself ends

async def one(number):
    lock = Redisson(client, key=f"{key}-{dice.randrange(4)}", ex=1, retry_count=None)
    kept.append(lock)
    while True:
        async with lock:
            await asyncio.sleep(dice.uniform(0, 0.003))

async def generator(number):
    async with Redisson(client, key=f"{key}-{number}", ex=1, retry_count=None) as lock:
        yield lock

async def main():
    tasks = [asyncio.create_task(one(number)) for number in range(10)]
    if dice.random() < 0.5:
        kept.append(tasks)
    if dice.random() < 0.5:
        kept.append(generator(5))
        await kept[-1].__anext__()
    kept.append(Redisson(client, key=f"{key}-6", ex=1))
    if dice.random() < 0.5:
        assert await kept[-1].acquire()
    waiter = Redisson(client, key=f"{key}-6", retry_count=None).acquire()
    waiter.send(None)
    kept.append(waiter)
    await asyncio.sleep(dice.uniform(0, 0.05))
    how = dice.randrange(3)
    if how == 0:
        sys.exit(0)
    if how == 1:
        asyncio.get_running_loop().stop()
        await asyncio.sleep(1)

def run():
    if kind == "uvloop":
        import uvloop
        uvloop.run(main())
    else:
        asyncio.run(main())

for _ in range(8):
    try:
        run()
    except (SystemExit, RuntimeError) as error:
        assert isinstance(error, SystemExit) or "stopped before" in str(error), error
    if dice.random() < 0.3:
        kept.clear()
"""


@pytest.mark.slow
@pytest.mark.wall_clock
@pytest.mark.seeded
def test_loops_and_interpreters_that_end_at_random_points(
    any_server: Server, key: str, loop_kind: str
) -> None:
    assert run_clean(RANDOM, loop_kind, any_server.port, key, SEED) == ""
    eventually(lambda: not keys_left(any_server, key))
