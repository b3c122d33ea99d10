"""`aioredlock_c.testing`: the examples of its pages in the manual, and the behaviour that they rely on."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import redis.exceptions
import valkey.exceptions
from conftest import Run
from support import pages
from support.clients import Client, value_of
from support.exclusion import assert_exclusive
from support.servers import Server
from support.waiting import HANG_TIMEOUT, aeventually, eventually, iterations

import aioredlock_c.testing
from aioredlock_c import LockLostError, LockNotAcquiredError, Redisson, _core, aclose, stats, sync

# Runs coroutine functions, as pytest-asyncio does it.
CONFTEST = """
import asyncio, inspect, pytest

def pytest_pyfunc_call(pyfuncitem):
    if inspect.iscoroutinefunction(pyfuncitem.obj):
        names = pyfuncitem._fixtureinfo.argnames
        asyncio.run(pyfuncitem.obj(**{name: pyfuncitem.funcargs[name] for name in names}))
        return True
"""


@pytest.fixture
def locks() -> Iterator[aioredlock_c.testing.Server]:
    with aioredlock_c.testing.server() as server:
        yield server


@contextlib.contextmanager
def takes_no_real_time(seconds: float = 5.0) -> Iterator[None]:
    """Assert that the block takes less than this much real time."""
    begin = time.monotonic()
    yield
    assert time.monotonic() - begin < seconds


@pytest.mark.slow
def test_the_examples_of_the_manual(any_server: Server, tmp_path: Path) -> None:
    source = pages.redirected(pages.pytest_file(), any_server.url)
    (tmp_path / "test_page.py").write_text(source, encoding="utf-8")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    # on_lost="cancel" needs Python 3.11.
    skipped = ["--deselect", "test_page.py::test_lost_in_mid_work"] if sys.version_info < (3, 11) else []
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-W", "error", *skipped]
    command += ["-W", "ignore:Using `httpx` with"]  # TestClient prefers another HTTP library
    done = subprocess.run(
        [*command, str(tmp_path)],
        env={**os.environ, "PYTHONPATH": str(pages.ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 0, done.stdout
    assert f"{source.count('def test_') - len(skipped) // 2} passed" in done.stdout


# ---- busy ----


@pytest.mark.wall_clock
def test_waiting_takes_no_time(run: Run, locks: aioredlock_c.testing.Server) -> None:
    async def main() -> None:
        locks.take("x")
        with takes_no_real_time():
            assert_exclusive(await Redisson(None, key="x", retry_count=50).acquire() is False)
            assert_exclusive(await Redisson(None, key="x", blocking_timeout=3600).acquire() is False)
            assert_exclusive(await Redisson(None, key="x").acquire(blocking=False) is False)
            with pytest.raises(LockNotAcquiredError):
                async with Redisson(None, key="x", required=True):
                    pass
            unlimited = Redisson(None, key="x", retry_count=None)
            task = asyncio.create_task(unlimited.acquire())
            await asyncio.sleep(0.01)
            locks.free("x")
            assert await task
            await unlimited.release()

    run(main)


@pytest.mark.wall_clock
def test_the_clock_does_not_skip_while_the_application_holds_the_lock(
    run: Run, locks: aioredlock_c.testing.Server
) -> None:
    """This also holds after an earlier wait has fast-forwarded the clock."""

    async def work() -> None:
        async with Redisson(None, key="x", blocking_timeout=1, required=True):
            await asyncio.sleep(0.1)

    async def main() -> None:
        locks.take("y")
        task = asyncio.create_task(Redisson(None, key="y", retry_count=None).acquire())
        await asyncio.sleep(0.01)
        task.cancel()
        await asyncio.gather(*(work() for _ in range(5)))

    run(main)


@pytest.mark.wall_clock
def test_a_held_lock_is_kept_while_others_wait(run: Run, locks: aioredlock_c.testing.Server) -> None:
    async def main() -> None:
        locks.take("x")
        async with Redisson(None, key="y", ex=0.5) as held:
            assert held is not None
            assert_exclusive(await Redisson(None, key="x", blocking_timeout=60).acquire() is False)
            held.ensure_held()

    run(main)


# ---- lost ----


@pytest.mark.parametrize("how, reason", [("take", "taken"), ("free", "deleted")])
def test_a_loss_is_noticed_at_once(
    run: Run, locks: aioredlock_c.testing.Server, how: str, reason: str
) -> None:
    async def main() -> None:
        lost: asyncio.Future[Exception] = asyncio.get_running_loop().create_future()
        async with Redisson(None, key="x", ex=1000, on_lost=lambda lock, error: lost.set_result(error)):
            assert locks.holds("x")
            with takes_no_real_time(HANG_TIMEOUT):
                getattr(locks, how)("x")
                error = await lost
            assert isinstance(error, LockLostError) and error.reason == reason
            assert not locks.holds("x")

    run(main)


def test_held_does_not_wait_for_ever(
    run: Run, locks: aioredlock_c.testing.Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        with pytest.raises(TimeoutError, match="did not acquire lock 'x' within"):
            await locks.held("x")

    monkeypatch.setattr(aioredlock_c.testing, "LIMIT", 0.05)
    run(main)


# ---- down ----


@pytest.mark.wall_clock
def test_acquires_fail_or_wait_while_the_server_is_down(run: Run, locks: aioredlock_c.testing.Server) -> None:
    async def main() -> None:
        async with Redisson(None, key="x"):
            pass
        locks.down()
        with takes_no_real_time():
            for error in redis.exceptions.ConnectionError, valkey.exceptions.ConnectionError:
                options: dict[str, Any]
                for options in {}, {"blocking_timeout": 3600}, {"blocking_timeout": 0}:
                    with pytest.raises(error, match="lock 'x': the server is down"):
                        await Redisson(None, key="x", **options).acquire()  # type: ignore[call-overload]
            with pytest.raises(redis.exceptions.ConnectionError):
                await Redisson(None, key="x").locked()
            unlimited = Redisson(None, key="x", retry_count=None)
            task = asyncio.create_task(unlimited.acquire())
            await asyncio.sleep(0.05)
            assert not task.done()
            locks.up()
            assert await task
            await unlimited.release()

    run(main)


@pytest.mark.wall_clock
def test_a_held_lock_outlives_an_outage(run: Run, locks: aioredlock_c.testing.Server) -> None:
    async def main() -> None:
        async with Redisson(None, key="y") as held:
            assert held is not None
            locks.down()
            with takes_no_real_time():
                for _ in range(10):
                    with pytest.raises(redis.exceptions.ConnectionError):
                        await Redisson(None, key="x").acquire()
            held.ensure_held()
            locks.up()
        assert not locks.holds("y")

    run(main)


@pytest.mark.wall_clock
def test_pass_time_renews_leases_and_takes_no_real_time(run: Run, locks: aioredlock_c.testing.Server) -> None:
    async def main() -> None:
        with takes_no_real_time():
            await locks.pass_time(10)  # before any lock
            async with Redisson(None, key="x", ex=5) as lock:
                assert lock is not None
                await locks.pass_time(1000)
                lock.ensure_held()
                locks.down()
                await locks.pass_time(2)
                locks.up()
                await locks.pass_time(10)
                lock.ensure_held()
        with pytest.raises(ValueError, match="seconds"):
            await locks.pass_time(-1)

    run(main)


# ---- which locks use the testing server ----


@pytest.mark.parametrize("client", [None, mock.AsyncMock(), mock.MagicMock(), mock.Mock(spec=[]), object()])
def test_any_object_is_accepted_as_the_client(
    run: Run, locks: aioredlock_c.testing.Server, client: Any
) -> None:
    async def main() -> None:
        async with Redisson(client, key="x") as lock:
            assert lock is not None and await lock.locked()
            await lock.extend(100)
            assert lock.remaining() > 90 and stats(client)["held_now"] == 1
        assert not await Redisson(client, key="x").locked()
        await aclose(client)

    run(main)


def test_owned_follows_the_in_memory_server(locks: aioredlock_c.testing.Server) -> None:
    with pytest.raises(LockLostError), sync.Lock(None, "x") as lock:
        assert lock.owned()
        locks.take("x")
        assert not lock.owned()


def test_a_real_client_uses_the_innermost_testing_server(run: Run, any_server: Server, key: str) -> None:
    async def main(client: Client) -> None:
        lock = Redisson(client, key=key)
        async with lock:
            assert value_of(any_server, key)
        with aioredlock_c.testing.server() as outer:
            async with lock:
                assert outer.holds(key) and value_of(any_server, key) is None
                with aioredlock_c.testing.server() as inner:
                    inner.take(key)
                    assert await Redisson(client, key=key).acquire() is False
                assert outer.holds(key)
        async with lock:
            assert value_of(any_server, key)

    run(main, any_server)


def test_leaving_the_server_ends_its_waiters_sessions_and_tasks(run: Run) -> None:
    async def main() -> None:
        before = _core._sessions()
        client = mock.AsyncMock()
        with aioredlock_c.testing.server() as locks:
            locks.take("y")
            waiting = asyncio.create_task(Redisson(client, key="y", retry_count=None).acquire())
            async with Redisson(client, key="x"):
                pass
        with pytest.raises(redis.exceptions.ConnectionError):
            await waiting
        await iterations(5)
        assert set(_core._sessions()) <= set(before)  # those of earlier tests may have closed
        assert asyncio.all_tasks() == {asyncio.current_task()}
        with pytest.raises(TypeError, match="AsyncMock"):
            Redisson(client, key="x")

    run(main)


def test_take_works_from_another_thread(run: Run, locks: aioredlock_c.testing.Server) -> None:
    """As with a test client that runs an application on a loop of its own."""

    async def main() -> None:
        async with Redisson(None, key="x", on_lost=lambda lock, error: lost.set()):
            await aeventually(lost.is_set)

    lost = threading.Event()
    thread = threading.Thread(target=run, args=(main,))
    thread.start()
    eventually(lambda: locks.holds("x"))
    locks.take("x")
    thread.join(HANG_TIMEOUT)
    assert lost.is_set()


# ---- mocks ----


def test_a_patched_asyncio_sleep_is_not_used(run: Run, locks: aioredlock_c.testing.Server) -> None:
    """Applications' tests patch asyncio.sleep to save time, and then assert on its calls."""

    async def main() -> None:
        with mock.patch("asyncio.sleep") as sleep:
            async with Redisson(None, key="x") as lock:
                await locks.held("x")
                await asyncio.sleep(60)
                await locks.pass_time(60)
                assert lock.is_locked()
        sleep.assert_awaited_once_with(60)

    run(main)


def test_autospec(run: Run) -> None:
    async def main() -> None:
        lock_class = mock.create_autospec(Redisson)
        async with lock_class(None, key="x") as lock:
            assert lock is not None
        lock_class.return_value.acquire.return_value = False
        assert await lock_class(None, key="x").acquire(blocking_timeout=3) is False
        with pytest.raises(TypeError):
            lock_class(None, nokey="x")
        with pytest.raises(TypeError):
            lock_class.return_value.acquire(wait=3)
        async with mock.AsyncMock(spec=Redisson) as lock:
            assert lock is not None

    run(main)


def test_aenter_and_aexit_can_be_called_on_the_class(run: Run, locks: aioredlock_c.testing.Server) -> None:
    async def main() -> None:
        lock = Redisson(None, key="x")
        async with contextlib.AsyncExitStack() as stack:  # calls them on the class
            assert await stack.enter_async_context(lock) is lock
            assert lock.is_locked()
        assert not lock.is_locked()
        assert await lock.__aenter__() is lock
        await Redisson.__aexit__(lock, None, None, None)
        assert not locks.holds("x")

    run(main)
