"""Releasing and extending a lock, and reusing its object."""

from __future__ import annotations

import asyncio
import re
import uuid
from datetime import timedelta

import pytest
from conftest import Run
from support.clients import Client, free, held_by_another, on_server, value_of
from support.losing import LONG_LEASE, skip_time
from support.servers import Server
from support.waiting import aeventually, iterations

from aioredlock_c import Lock, LockNotOwnedError, Redisson

pytestmark = pytest.mark.portable


def test_release_without_a_hold_raises(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)
        with pytest.raises(LockNotOwnedError, match=key):
            await lock.release()
        assert await lock.acquire() is True
        await lock.release()
        with pytest.raises(LockNotOwnedError):
            await lock.release()

    run(main, any_server)


def test_an_assigned_token_controls_the_lock_of_another_process(
    run: Run, any_server: Server, key: str
) -> None:
    """As with redis-py's lock, any process that knows the token can extend and release."""

    async def main(redis: Client) -> None:
        await redis.set(key, "theirs", px=9000)
        lock = Lock(redis, key, timeout=5)
        lock.local.token = b"theirs"
        assert await lock.owned()
        assert await lock.reacquire()
        await lock.release()
        assert await redis.get(key) is None

    run(main, any_server)


def test_release_after_a_takeover_raises_and_spares_the_key(run: Run, server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)
        assert await lock.acquire()
        held_by_another(server, key)
        with pytest.raises(LockNotOwnedError):
            await lock.release()
        assert not lock.is_locked()
        assert value_of(server, key) == "another"
        free(server, key)

    run(main, server)


def test_a_block_may_release_before_its_exit(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key) as lock:
            assert lock is not None
            await lock.release()
            assert value_of(any_server, key) is None

    run(main, any_server)


def test_the_hold_ends_before_the_release_is_sent(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)
        assert await lock.acquire()
        leaving = asyncio.create_task(lock.release())
        await iterations(1)
        assert not lock.is_locked() and lock.remaining() == 0.0
        await leaving

    run(main, any_server)


def test_extend_lengthens_and_never_shortens(run: Run, server: Server, key: str) -> None:
    admin = server.admin()

    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key, ex=10)
        assert await lock.acquire()
        await lock.extend(30)
        assert 20_000 < admin.pttl(on_server(key)) <= 30_000
        assert 20 < lock.remaining() < 30
        await lock.extend(1)
        assert 20_000 < admin.pttl(on_server(key)) <= 30_000
        assert 20 < lock.remaining() < 30
        await lock.release()

    run(main, server)


def test_a_lock_with_a_user_token_accepts_timedelta(run: Run, any_server: Server, key: str) -> None:
    """redis-py's implementation handles such a lock, and it does not accept timedelta itself."""
    admin, second = any_server.admin(), timedelta(seconds=1)

    async def main(redis: Client) -> None:
        lock = Lock(redis, on_server(key), timeout=5 * second)
        assert await lock.acquire(token="mine", blocking_timeout=second)
        assert value_of(any_server, key) == "mine"
        await lock.extend(5 * second)
        assert 5_000 < admin.pttl(on_server(key)) <= 10_000
        await lock.release()

    run(main, any_server)


def test_extend_without_a_hold_raises(run: Run, server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)
        with pytest.raises(LockNotOwnedError, match=key):
            await lock.extend(5)
        assert await lock.acquire()
        free(server, key)
        with pytest.raises(LockNotOwnedError):
            await lock.extend(5)
        assert not lock.is_locked()
        assert value_of(server, key) is None

    run(main, server)


def test_extend_raises_if_the_lock_is_released_meanwhile(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)
        assert await lock.acquire()
        extending = asyncio.create_task(lock.extend(20))
        releasing = asyncio.create_task(lock.release())
        results = await asyncio.gather(extending, releasing, return_exceptions=True)
        assert isinstance(results[0], LockNotOwnedError) and results[1] is None
        assert value_of(any_server, key) is None

    run(main, any_server)


def test_a_reused_object_gets_a_new_token_each_time(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock, tokens = Redisson(redis, key=key), set()
        for _ in range(500):
            async with lock as entered:
                assert entered is lock
                tokens.add(lock.uuid())
            assert lock.uuid() in tokens  # the token of the last hold
        assert value_of(any_server, key) is None
        for _ in range(500):
            assert await lock.acquire()
            tokens.add(lock.uuid())
            await lock.release()
        assert len(tokens) == 1000
        assert all(uuid.UUID(token).version == 8 for token in tokens)

    run(main, any_server)


def in_use(key: str) -> str:
    return (
        f"lock {key!r} is already in use by this or another task: "
        "create a new Redisson object for each `async with`"
    )


def test_a_second_entry_while_held_raises_and_harms_nothing(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)
        async with lock:
            token = lock.uuid()
            for enter in (lock.__aenter__, lock.acquire):
                with pytest.raises(RuntimeError) as caught:
                    await enter()
                assert str(caught.value) == in_use(key)
            assert lock.is_locked() and lock.uuid() == token == value_of(any_server, key)
        assert value_of(any_server, key) is None

    run(main, any_server)


def test_a_second_entry_while_acquiring_raises_and_harms_nothing(
    run: Run, any_server: Server, key: str
) -> None:
    held_by_another(any_server, key)

    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key, retry_count=None, sleeptime_l=0.02, sleeptime_h=0.04)
        waiting = asyncio.create_task(lock.acquire())
        await iterations(3)
        with pytest.raises(RuntimeError) as caught:
            async with lock:
                pytest.fail("entered twice")
        assert str(caught.value) == in_use(key)
        free(any_server, key)
        assert await waiting is True
        assert value_of(any_server, key) == lock.uuid()
        await lock.release()

    run(main, any_server)


def test_an_object_stays_in_use_after_a_loss_until_its_block_ends(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key, ex=LONG_LEASE)
        async with lock:
            free(any_server, key)
            skip_time(LONG_LEASE / 2)  # until a renewal
            await aeventually(lambda: not lock.is_locked())
            with pytest.raises(RuntimeError, match="in use"):
                await lock.acquire()
        assert await lock.acquire() is True  # the block has ended
        free(any_server, key)
        skip_time(LONG_LEASE / 2)
        await aeventually(lambda: not lock.is_locked())
        assert await lock.acquire() is True  # after acquire() a lost lease ends the hold
        await lock.release()

    run(main, any_server)


def test_repr_shows_the_state_and_the_remaining_time(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)
        async with lock:
            most, text, least = lock.remaining(), repr(lock), lock.remaining()
            assert repr(key) in text and "held" in text and "not held" not in text
            shown = float(re.search(r"\d+\.\d+", text).group())
            assert least - 0.1 <= shown <= most + 0.1
        assert "not held" in repr(lock)

    run(main, any_server)
