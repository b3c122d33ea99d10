"""A loss is final. ensure_held() and release() raise, and one warning is logged."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import redis.asyncio
from conftest import Run
from support.clients import Client, free, held_by_another, on_server
from support.exclusion import assert_exclusive
from support.losing import LONG_LEASE, outlive, skip_time, told, until_lost
from support.proxied import proxy_before, via
from support.servers import Server
from support.waiting import aeventually, iterations

from aioredlock_c import Lock, LockLostError, LockNotOwnedError, Redisson, _core, stats

EX = 0.3


# ---- ensure_held ----


def test_ensure_held_checks_the_remaining_time(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key, ex=1000) as lock:
            assert lock is not None
            lock.ensure_held(900)
            lock.ensure_held(seconds=600)
            lock.ensure_held(seconds=None)
            with pytest.raises(LockLostError, match=rf"{key}.*9\d\d\.\d+ s.*1500\.000 s"):
                lock.ensure_held(1500)
            assert lock.is_locked()  # nothing was lost
            await lock.extend(3000)
            lock.ensure_held(1500)
            assert lock.is_locked()

    run(main, any_server)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_more_than_two_thirds_of_ex_fails_between_renewals(run: Run, any_server: Server, key: str) -> None:
    """This is documented. A shorter time is always available."""

    async def main(redis: Client) -> None:
        ex = 6.0
        async with Redisson(redis, key=key, ex=ex) as lock:
            assert lock is not None
            failed = 0
            end = time.monotonic() + 0.5 * ex
            while time.monotonic() < end:
                lock.ensure_held(0.56 * ex)  # this would fail if renewals came at half of ex
                try:
                    lock.ensure_held(0.9 * ex)
                except LockLostError:
                    failed += 1
                await asyncio.sleep(0.005)
            assert failed

    run(main, any_server)


def test_ensure_held_raises_without_a_hold(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key)
        with pytest.raises(LockLostError, match=f"{key}.*not held"):
            lock.ensure_held()
        with pytest.raises(ValueError, match="seconds"):  # the argument is checked first
            lock.ensure_held(0)
        async with lock:
            lock.ensure_held()
        for arguments in ((), (5,)):
            with pytest.raises(LockLostError, match=f"{key}.*not held"):
                lock.ensure_held(*arguments)
        held_by_another(any_server, key)
        assert await lock.acquire(blocking=False) is False
        with pytest.raises(LockNotOwnedError):  # the base class of LockLostError
            lock.ensure_held()
        free(any_server, key)

    run(main, any_server)


def test_ensure_held_takes_one_argument() -> None:
    lock: Any = Redisson(redis.asyncio.Redis(port=1))
    for arguments, named in (((1, 2), {}), ((), {"second": 1}), ((1,), {"seconds": 1})):
        with pytest.raises(TypeError):
            lock.ensure_held(*arguments, **named)
    unmade: Any = Redisson.__new__(Redisson)  # type: ignore[call-overload]
    with pytest.raises(AttributeError):
        unmade.ensure_held()


def test_ensure_held_does_no_io_and_waits_for_nothing(run: Run, any_server: Server, key: str) -> None:
    async def main() -> None:
        with proxy_before(any_server) as proxy:
            async with via(proxy) as client, Redisson(client, key=key, ex=10) as lock:
                assert lock is not None
                sent = len(proxy.requests)
                proxy.hold_requests = True
                for _ in range(1000):
                    lock.ensure_held(5)
                await iterations(5)
                assert len(proxy.requests) == sent
                proxy.hold_requests = False

    run(main)


# ---- how a lease is lost ----


@pytest.mark.wall_clock
def test_a_deletion_is_reported_within_one_renewal_interval(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The report takes at most ex / 3 + 0.1 s, wherever in the renewal interval the key is deleted."""
    ex = 0.6

    async def time_to_report(redis: Client, number: int) -> float:
        moments: list[float] = []
        name = f"{key}-{number}"
        async with Redisson(redis, key=name, ex=ex, on_lost=lambda *_: moments.append(time.monotonic())):
            await asyncio.sleep(number * ex / 24)
            free(any_server, name)
            broken = time.monotonic()
            await aeventually(lambda: moments, 2)
        return moments[0] - broken

    async def main(redis: Client) -> None:
        for _ in range(10):  # a busy machine may be late
            delays = await asyncio.gather(*(time_to_report(redis, number) for number in range(8)))
            assert max(delays) > 0.02, delays
            if max(delays) < ex / 3 + 0.1:
                return
        raise AssertionError(delays)

    run(main, any_server)
    assert all("was lost" in text for text in told(caplog))


async def by_overwriting(server: Server, lock: Redisson) -> None:
    held_by_another(server, lock.key)
    skip_time(LONG_LEASE / 2)  # until a renewal
    await aeventually(lambda: not lock.is_locked())


async def by_a_flush(server: Server, lock: Redisson) -> None:
    server.admin().flushall()
    skip_time(LONG_LEASE / 2)  # until a renewal
    await aeventually(lambda: not lock.is_locked())


async def by_expiry(server: Server, lock: Redisson) -> None:
    outlive(server, lock)


async def by_expiry_seen_by_the_loop(server: Server, lock: Redisson) -> None:
    outlive(server, lock)
    await iterations(5)


async def by_an_extension(server: Server, lock: Redisson) -> None:
    held_by_another(server, lock.key)
    with pytest.raises(LockLostError):
        await lock.extend(5)


LOSSES = [by_overwriting, by_a_flush, by_expiry, by_expiry_seen_by_the_loop, by_an_extension]
Losing = Callable[[Server, Redisson], Awaitable[None]]


@pytest.mark.parametrize("losing", LOSSES)
def test_a_loss_is_logged_once_and_is_final(
    run: Run, any_server: Server, key: str, losing: Losing, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key, ex=LONG_LEASE, stall_limit=0) as lock:
            assert lock is not None
            token = lock.uuid()
            await losing(any_server, lock)
            # Restoring the key with the same token does not revive the hold.
            any_server.admin().set(on_server(key), token, px=60_000)
            for _ in range(8):
                assert not lock.is_locked() and lock.remaining() == 0.0
                with pytest.raises(LockLostError, match="was lost: "):
                    lock.ensure_held()
                skip_time(LONG_LEASE / 6)
                await asyncio.sleep(0.01)
            with pytest.raises(LockLostError, match="was lost: "):
                await lock.extend(5)
            with pytest.raises(LockLostError, match="was lost: "):
                await lock.release()
        free(any_server, key)

    with caplog.at_level(logging.WARNING, "aioredlock_c"):
        run(main, any_server)
    (text,) = told(caplog)
    assert text.startswith(f"lock '{key}' was lost: ")


@pytest.mark.parametrize("losing", LOSSES)
def test_release_after_a_loss_raises_and_the_object_is_reusable(
    run: Run, any_server: Server, key: str, losing: Losing
) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key, ex=LONG_LEASE, stall_limit=0)
        assert await lock.acquire()
        await losing(any_server, lock)
        with pytest.raises(LockLostError, match=key):
            await lock.release()
        free(any_server, key)
        assert await lock.acquire()
        lock.ensure_held()
        await lock.release()
        with pytest.raises(LockNotOwnedError) as raised:
            await lock.release()
        assert not isinstance(raised.value, LockLostError)

    run(main, any_server)


def test_a_loss_first_seen_by_the_release(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    """release() raises after an expiry and after a takeover. Both are also logged."""

    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key, ex=LONG_LEASE, stall_limit=0)
        assert await lock.acquire()
        outlive(any_server, lock)
        with pytest.raises(LockLostError, match="was lost: "):
            await lock.release()
        assert await lock.acquire()
        held_by_another(any_server, key)
        with pytest.raises(LockLostError, match="was lost: "):
            await lock.release()
        with pytest.raises(LockLostError, match="was lost: "):
            lock.ensure_held()
        free(any_server, key)

    run(main, any_server)
    assert len(told(caplog)) == 2


@pytest.mark.parametrize("told_by", ["on_lost", "release", "nothing"])
def test_a_lock_with_a_timeout_logs_only_a_loss_that_nothing_else_reports(
    run, any_server, key, told_by, caplog
):
    async def main(redis):
        on_lost = (lambda *_: None) if told_by == "on_lost" else None
        lock = Lock(redis, key, timeout=LONG_LEASE, on_lost=on_lost)
        assert await lock.acquire()
        if told_by == "release":
            await redis.delete(key)
        else:
            skip_time(LONG_LEASE)
            any_server.admin().delete(key)
            await aeventually(lambda: stats(redis)["lost"])
            await iterations(3)
        with pytest.raises(LockLostError):
            await lock.release()

    run(main, any_server)
    assert len(told(caplog)) == (told_by == "nothing")


@pytest.mark.parametrize("losing", [pytest.param("by expiry", marks=pytest.mark.wall_clock), "by the server"])
def test_a_loss_first_seen_at_the_exit(
    run: Run, any_server: Server, key: str, losing: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The rescue thread notes why it does not renew while it sees the lease run out, so this takes real time."""
    ex = EX if losing == "by expiry" else LONG_LEASE

    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key, ex=ex, stall_limit=0) as lock:
            assert lock is not None
            if losing == "by expiry":
                time.sleep(lock.remaining() + 0.003)
            else:
                held_by_another(any_server, key)
        free(any_server, key)

    run(main, any_server)
    how = (
        "its lease expired before it could be renewed. "
        f"Look for blocking code, a suspended process or an outage, or use a lease longer than {EX:g} s. "
        "The rescue thread could not renew it: stall_limit was reached"
        if losing == "by expiry"
        else "somebody else has taken it"
    )
    [text] = told(caplog)
    assert text.startswith(f"lock '{key}' was lost: {how}")


@pytest.mark.wall_clock
def test_an_outage_ends_the_hold_exactly_at_the_end_of_its_lease(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The hold is not lost before its lease ends, and stays lost when the server returns."""

    async def main() -> None:
        with proxy_before(any_server) as proxy:
            async with via(proxy) as client, Redisson(client, key=key, ex=EX) as lock:
                assert lock is not None
                proxy.refuse()
                proxy.cut()
                session = _core._session_of(client.connection_pool)
                await aeventually(lambda: session._link is None)  # no further reply can renew the lease
                end = lock.remaining() + time.monotonic()
                await until_lost(lock, end + 0.01)
                assert time.monotonic() > end - 0.01
                proxy.accept()
                await asyncio.sleep(EX)
                assert_exclusive(not lock.is_locked())

    run(main)
    (text,) = (text for text in told(caplog) if "lock server" not in text)  # a long outage is logged, too
    assert text.startswith(f"lock '{key}' was lost: ")
