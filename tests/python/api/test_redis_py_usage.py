"""Code that was written for redis-py's asyncio lock works with Lock after changing only the class."""

from __future__ import annotations

import asyncio
import gc
import sys
import warnings
from typing import Any

import pytest
import redis.asyncio
import redis.asyncio.lock
from conftest import Run, run_on_loop
from support.clients import Client, make_client
from support.exclusion import assert_exclusive
from support.losing import LONG_LEASE, skip_time, told
from support.programs import run_clean
from support.proxied import proxy_before, via
from support.servers import Server
from support.waiting import aeventually, iterations

from aioredlock_c import Lock, LockError, LockLostError, LockNotAcquiredError, aclose

# ---- one object for many tasks ----


@pytest.mark.mutual_exclusion
def test_tasks_take_turns_with_one_object(run: Run, any_server: Server, key: str) -> None:
    async def main(client: Client) -> None:
        lock, inside, most = Lock(client, key), [0], [0]

        async def by_block() -> None:
            async with lock as entered:
                assert entered is lock
                await work()

        async def by_calls() -> None:
            assert await asyncio.wait_for(lock.acquire(), 20)
            await work()
            await lock.release()

        async def work() -> None:
            inside[0] += 1
            most[0] = max(most[0], inside[0])
            assert await lock.owned() and lock.is_locked() and lock.local.token == await client.get(key)
            assert await lock.acquire(blocking=False) is False
            inside[0] -= 1

        await asyncio.gather(*(each() for each in (by_block, by_calls) * 10))
        assert most == [1] and lock.local.token is None

    run(main, any_server)


def test_a_self_deadlock_raises_or_is_logged(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(client: Client) -> None:
        lock, other = Lock(client, key), Lock(client, key)
        async with lock:
            for enter in (lock.__aenter__, lock.acquire, other.__aenter__, other.acquire):
                with pytest.raises(
                    RuntimeError, match="already held by the current task, which would wait forever"
                ):
                    await enter()
            assert lock.is_locked()
        await lock.acquire()
        with pytest.raises(RuntimeError, match="already held by the current task, which would wait forever"):
            await lock.acquire()
        assert told(caplog) == []
        waiting = asyncio.create_task(lock.acquire())  # another task may wait
        assert (
            await other.acquire(blocking_timeout=0.05) is False
        )  # another task might release the first object in time
        assert told(caplog) == [
            f"lock {key!r} is already held by the current task, which is waiting for it again. "
            "The lock is not reentrant: release it first, or use RLock with the same client in both places"
        ]
        await lock.release()
        assert await waiting and lock.is_locked()
        await lock.release()

    run(main, any_server)


@pytest.mark.wall_clock
def test_a_former_holder_does_not_affect_the_next_holder(run: Run, any_server: Server, key: str) -> None:
    """redis-py's release() would release the hold that another task has through the same object."""

    async def main(client: Client) -> None:
        lock, taken, done = Lock(client, key, timeout=0.1), asyncio.Event(), asyncio.Event()

        async def loses(enter: Any, leave: Any) -> None:
            await enter()
            await taken.wait()
            assert_exclusive(not lock.is_locked())
            assert lock.remaining() == 0 and not await lock.owned()
            with pytest.raises(LockLostError) as caught:
                lock.ensure_held()
            assert caught.value.reason == "limit"
            with pytest.raises(LockLostError):
                await lock.extend(10)
            with pytest.raises(LockLostError, match="limit|timeout"):
                await leave()

        async def takes() -> None:
            async with lock:
                taken.set()
                await lock.extend(20)
                await done.wait()
                assert await lock.owned() and lock.remaining() > 10

        for leave in (lock.release, lambda: lock.__aexit__(None, None, None)):
            enter = lock.acquire if leave == lock.release else lock.__aenter__
            loser = asyncio.create_task(loses(enter, leave))
            await aeventually(lock.is_locked)
            taker = asyncio.create_task(takes())
            await loser
            assert lock.is_locked()
            done.set()
            await taker
            assert not await lock.locked()
            taken.clear()
            done.clear()

    run(main, any_server)


# ---- subclasses and patches ----


class Recording(Lock):
    """Overrides each method, as applications do for logging or for a renewal task."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.calls: list[str] = []

    async def acquire(self, *arguments: Any, **options: Any) -> bool:
        self.calls.append("acquire")
        return await super().acquire(*arguments, **options)

    async def release(self) -> None:
        self.calls.append("release")
        await super().release()

    async def do_release(self, expected_token: bytes) -> None:
        self.calls.append("do_release")
        await super().do_release(expected_token)


def test_async_with_calls_overridden_methods(run: Run, any_server: Server, key: str) -> None:
    class Counting(Lock):
        attempts = 0

        async def do_acquire(self, token: str | bytes) -> bool:
            self.attempts += 1
            return await super().do_acquire(token)

    async def main(client: Client) -> None:
        async with Recording(client, key, timeout=LONG_LEASE) as lock:
            assert lock.calls == ["acquire"] and await lock.owned()
            with pytest.raises(LockNotAcquiredError):
                await Recording(client, key, blocking=False).__aenter__()
        assert lock.calls == ["acquire", "release", "do_release"] and not await lock.locked()
        with pytest.raises(LockLostError, match="the body has ended"):
            async with Recording(client, key):
                await client.delete(key)
        with pytest.raises(KeyError):
            async with Recording(client, key):
                await client.delete(key)
                raise KeyError
        if sys.version_info >= (3, 11):
            with pytest.raises(
                LockLostError, match="deleted on the server. Look for a forced release.*failover$"
            ):
                async with Recording(client, key, timeout=LONG_LEASE, renew=True, on_lost="cancel"):
                    await client.delete(key)
                    skip_time(LONG_LEASE / 2)  # until a renewal
                    await asyncio.sleep(10)
        async with Counting(client, key, timeout=LONG_LEASE) as counting:
            assert counting.attempts == 1 and await counting.owned()
        assert not await counting.locked()

    run(main, any_server)


def test_async_with_calls_patched_methods(
    run: Run, any_server: Server, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def nothing(self: Any = None) -> bool:
        return True

    async def main(client: Client) -> None:
        async with Lock(client, key) as lock:
            assert await lock.owned()
        for target in (Lock, lock):
            with monkeypatch.context() as patch:
                patch.setattr(target, "acquire", nothing)
                patch.setattr(target, "release", nothing)
                async with lock:
                    assert not await lock.locked()
            async with lock:
                assert await lock.owned()
        with monkeypatch.context() as patch:
            patch.setattr(Lock, "__new__", lambda *_, **__: "a mock")
            assert Lock(client, key) == "a mock"  # type: ignore[comparison-overlap]

    run(main, any_server)


# ---- never released ----


def test_a_timed_lock_keeps_its_key_when_it_is_collected(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(client: Client) -> None:
        with warnings.catch_warnings():
            warnings.simplefilter("error")
            assert await Lock(client, key, timeout=30).acquire()
            gc.collect()
            assert await Lock(client, key, blocking=False).acquire() is False
        assert 20_000 < await client.pttl(key) <= 30_000
        with pytest.warns(ResourceWarning, match=key):
            assert await Lock(client, f"{key}-2").acquire()
            gc.collect()
        await client.delete(key)
        assert [f"{key}-2" in text for text in told(caplog)] == [True]
        lock = Lock(client, key, timeout=30)
        assert await lock.acquire()
        await aclose(client)  # aclose() releases timed locks too
        assert not any_server.admin().exists(key)

    run(main, any_server)


def test_a_timed_lock_outlives_its_loop_and_is_released_on_the_next(
    loop_kind: str, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    admin = any_server.admin()
    lock, renewed = (
        Lock(make_client(any_server), key + end, timeout=30, renew=bool(end)) for end in ("", "-2")
    )
    assert run_on_loop(loop_kind, lock.acquire) and run_on_loop(loop_kind, renewed.acquire)
    assert admin.exists(key) and not admin.exists(renewed.name)
    assert [renewed.name in text for text in told(caplog)] == [True]

    async def release() -> None:
        assert await lock.owned()
        await lock.extend(30)
        await lock.release()

    run_on_loop(loop_kind, release)
    assert not admin.exists(key)


# ---- the other methods ----


def test_a_block_can_release_and_acquire_again(run: Run, any_server: Server, key: str) -> None:
    async def main(client: Client) -> None:
        async with Lock(client, key) as lock:
            await lock.release()
            assert not await lock.locked()
            assert await lock.acquire() and await lock.owned()
            await client.delete(key)
            with pytest.raises(LockLostError):
                await lock.release()
            assert await lock.acquire()
        assert not await lock.locked()
        with pytest.raises(LockError, match=r"is not held: .*already released.* \(the body has ended\)$"):
            async with lock:
                await lock.release()

    run(main, any_server)


def test_extend_and_reacquire_do_not_lengthen_a_renewed_lock(run: Run, any_server: Server, key: str) -> None:
    async def main(client: Client) -> None:
        async with Lock(client, key) as lock:
            for _ in range(3):
                assert await lock.extend(60) is True and await lock.reacquire() is True
            assert await client.pttl(key) <= 10_000  # the extensions do not accumulate
            await client.delete(key)
            with pytest.raises(LockLostError):
                await lock.reacquire()
            assert await lock.acquire()

    run(main, any_server)


def test_a_new_object_releases_by_token(run: Run, any_server: Server, key: str) -> None:
    async def main(client: Client) -> None:
        holder = Lock(client, key, timeout=30)
        assert await holder.acquire(token="job-1")
        with pytest.raises(LockError):
            await Lock(client, key).do_release(b"job-2")
        await Lock(client, key).do_release(b"job-1")
        await client.set(key, "job-3")
        assert await Lock(client, key).lua_release(keys=[key], args=["job-3"]) == 1
        assert not await holder.locked()

    run(main, any_server)


def test_a_cancelled_acquire_with_a_token_leaves_no_key(run: Run, any_server: Server, key: str) -> None:
    async def main() -> None:
        with proxy_before(any_server) as proxy:
            async with via(proxy) as client:
                await client.ping()
                for count in range(1, 9):
                    task = asyncio.create_task(Lock(client, key, timeout=60).acquire(token="mine"))
                    await iterations(count)
                    task.cancel()
                    if (await asyncio.gather(task, return_exceptions=True))[0] is not True:
                        assert not any_server.admin().exists(key)
                    any_server.admin().delete(key)

    run(main)


@pytest.mark.parametrize("name", ["jöb", "jöb".encode("latin-1")], ids=["text", "bytes"])
def test_the_name_is_encoded_with_the_clients_encoding(
    run: Run, any_server: Server, key: str, name: str | bytes
) -> None:
    async def main(client: Client) -> None:
        full_name = f"{key}-{name}" if isinstance(name, str) else key.encode() + name
        async with Lock(client, full_name) as lock:
            assert await redis.asyncio.lock.Lock(client, full_name).locked() and await lock.owned()
            assert await redis.asyncio.lock.Lock(client, full_name, blocking=False).acquire() is False

    run(main, any_server, encoding="latin-1")


def test_the_log_says_once_that_older_processes_write_other_keys(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(client: Client) -> None:
        async with Lock(client, key):
            assert not caplog.records
        for name in ("jöb", "jöbs"):
            async with Lock(client, f"{key}-{name}"):
                [record] = caplog.records
                assert "encoded in iso8859-2" in record.getMessage()

    run(main, any_server, encoding="latin2")


# ---- the end of a block ----


@pytest.mark.slow
@pytest.mark.wall_clock
def test_a_failed_release_is_logged_without_raise_on_release_error(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        with proxy_before(any_server) as proxy:
            async with via(proxy) as client:
                async with Lock(client, key, timeout=5, blocking_timeout=0.1, raise_on_release_error=False):
                    proxy.refuse()
                    proxy.cut()
        any_server.admin().delete(key)
        assert any("could not be released" in text for text in told(caplog))

    run(main)


def test_lock_can_be_patched_in_for_the_class_of_redis_py(any_server: Server, key: str) -> None:
    source = """
import asyncio, sys
import redis.asyncio, redis.asyncio.client, redis.asyncio.lock
import aioredlock_c

redis.asyncio.lock.Lock = redis.asyncio.client.Lock = aioredlock_c.Lock

async def main():
    async with redis.asyncio.Redis(port=int(sys.argv[1])) as client:
        lock = client.lock(sys.argv[2], timeout=5)
        async with lock:
            print(type(lock) is aioredlock_c.Lock, await lock.extend(5), await lock.reacquire(), await lock.owned())
        print(await lock.acquire(token="mine"), await lock.extend(5), await lock.reacquire(), await lock.owned())
        await lock.release()
        print(await lock.locked())

asyncio.run(main())
"""
    assert run_clean(source, any_server.port, key) == "True True True True\n" * 2 + "False\n"


def test_a_generator_holds_a_lock_with_a_timeout_when_the_loop_ends(any_server: Server, key: str) -> None:
    source = """
import asyncio, sys
import redis.asyncio
from aioredlock_c import Lock

async def guarded(client):
    async with Lock(client, sys.argv[2], timeout=30):
        yield

async def main():
    main.kept = guarded(redis.asyncio.Redis(port=int(sys.argv[1])))
    await main.kept.__anext__()

asyncio.run(main())
"""
    run_clean(source, any_server.port, key, flags=())
    assert not any_server.admin().exists(key)
