"""A lock is renewed for as long as it is held, and the next renewal detects a loss."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from statistics import median
from typing import Any

import pytest
import redis as redis_py
from conftest import Run
from support.clients import Client, client_of, connections, on_server, value_of
from support.exclusion import as_violation, assert_all_own, assert_owns
from support.looped import verb_of
from support.monitor import Monitor
from support.servers import Server
from support.waiting import aeventually

from aioredlock_c import Redisson, stats

EX = 1.2


async def check_held(server: Server, key: str, lock: Redisson, seconds: float) -> None:
    """Assert for this many seconds that the key holds the lock's token, with a TTL of at most EX."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        assert_owns(lock, value_of(server, key))
        assert 0 < lock.remaining() <= EX
        assert 0 < server.admin().pttl(on_server(key)) <= EX * 1000
        await asyncio.sleep(0.01)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_renewals_come_at_a_third_of_ex(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key, ex=0.6):
            await asyncio.sleep(1.5)

    with Monitor(any_server) as monitor:
        run(main, any_server)
        renewals = monitor.of("PEXPIRE", on_server(key))
    gaps = [following.at - this.at for this, following in zip(renewals, renewals[1:], strict=False)]
    assert 0.15 < median(gaps) < 0.3  # a busy machine may be late now and then
    assert all(command.source == "lua" for command in renewals)


@pytest.mark.wall_clock
def test_nothing_is_renewed_after_the_release(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        for _ in range(20):
            async with Redisson(redis, key=key, ex=0.06, stall_limit=0):  # another thread could be late
                await asyncio.sleep(0.021)
        await asyncio.sleep(0.2)

    with Monitor(any_server) as monitor:
        run(main, any_server)
        commands = [c for c in monitor.commands() if c.source != "lua" and on_server(key) in c.words]
    released: set[str] = set()
    for command in commands:
        if verb_of([word.encode() for word in command.words]) == "PROBE":
            continue
        token = next(word for word in command.words if len(word) == 36 and word.count("-") == 4)
        if verb_of([word.encode() for word in command.words]) in ("LEAVE", "RELEASE"):
            released.add(token)
        else:
            assert token not in released, command
    assert len(released) >= 20  # one more for each grant that came too late


Fault = Callable[[redis_py.Redis, str], Any]
FAULTS: list[Fault] = [
    lambda admin, name: admin.delete(name),
    lambda admin, name: admin.set(name, "another"),
    lambda admin, name: (admin.delete(name), admin.lpush(name, "another")),
    lambda admin, name: admin.pexpire(name, 1),
    lambda admin, name: admin.flushdb(),
    lambda admin, name: (admin.delete(name), admin.script_flush()),
]


@pytest.mark.wall_clock
def test_any_change_of_the_key_is_detected_by_the_next_renewal(
    run: Run, server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Each fault runs in its own database, so that a flush affects only one lock."""
    ex = 3.0

    async def check(db: int, fault: Fault) -> None:
        name = f"{key}-{db}"
        admin = redis_py.Redis(host=server.host, port=server.port, db=db)
        async with client_of(server, db=db) as redis, Redisson(redis, key=name, ex=ex) as lock:
            assert lock is not None
            fault(admin, on_server(name))
            broken = time.monotonic()
            with as_violation():
                await aeventually(lambda: not lock.is_locked())
            assert time.monotonic() - broken < 0.6 * ex  # by the next renewal, well before the lease ends
            assert lock.remaining() == 0.0
            await aeventually(lambda: any(name in record.getMessage() for record in caplog.records))
            kind = admin.type(on_server(name))
        # The exit leaves the changed key alone.
        assert admin.type(on_server(name)) == kind
        admin.delete(on_server(name))
        admin.close()

    async def main() -> None:
        await asyncio.gather(*(check(db, fault) for db, fault in enumerate(FAULTS, 1)))

    with caplog.at_level(logging.WARNING, "aioredlock_c"):
        run(main)
    # The loss is logged when it is detected, and possibly again at the exit.
    records = [record for record in caplog.records if record.name == "aioredlock_c"]
    assert {record.levelno for record in records} == {logging.WARNING}


@pytest.mark.slow
@pytest.mark.wall_clock
def test_scripts_flushed_during_a_hold_do_no_harm(run: Run, server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        lock = Redisson(redis, key=key, ex=EX)
        for _ in range(2):
            assert await lock.acquire()
            server.admin().script_flush()
            await check_held(server, key, lock, 1.5 * EX)
            server.admin().script_flush()
            await lock.release()
            assert value_of(server, key) is None

    run(main, server)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_renewals_do_not_shorten_an_extension_and_resume_after_it(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(redis: Client) -> None:
        admin = any_server.admin()
        async with Redisson(redis, key=key, ex=EX) as lock:
            assert lock is not None
            end = time.monotonic() + 2
            await lock.extend(2)
            while time.monotonic() < end - EX:
                ttl, remaining = admin.pttl(on_server(key)) / 1000, lock.remaining()
                left = end - time.monotonic()  # of the requested extension
                assert ttl > left - 0.01 and remaining > left - 0.1
                await asyncio.sleep(0.02)
            await asyncio.sleep(2 * EX)
            await check_held(any_server, key, lock, EX)

    run(main, any_server)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_many_leases_are_kept_over_one_connection(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        before = connections(any_server)
        locks = [Redisson(redis, key=f"{key}-{number}", ex=2) for number in range(1000)]
        # With a sanitizer, a step for all locks or a garbage collection can block the loop for a whole lease.
        batches = [locks[start : start + 50] for start in range(0, len(locks), 50)]
        for batch in batches:
            assert all(await asyncio.gather(*(lock.acquire() for lock in batch)))
        tasks = len(asyncio.all_tasks())
        enough = stats(redis)["renewals"] + 5 * len(locks)  # five more each take longer than a lease
        await aeventually(lambda: stats(redis)["renewals"] >= enough, timeout=30, what="renewals")
        values = []
        for batch in batches:
            values += await redis.mget([on_server(lock.key) for lock in batch])
        assert_all_own(locks, [value and value.decode() for value in values])
        # Ours, the client's own for MGET, and on a busy machine that of the watchdog thread.
        assert len(any_server.new_connections()) <= before + 3
        assert len(asyncio.all_tasks()) <= tasks
        for batch in batches:
            await asyncio.gather(*(lock.release() for lock in batch))

    run(main, any_server)


@pytest.mark.slow
@pytest.mark.exact
@pytest.mark.wall_clock
def test_locks_that_are_held_do_not_slow_others_down(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        async def cpu_of_pairs() -> float:
            began = time.process_time()
            for _ in range(100):
                async with Redisson(redis, key=key):
                    pass
            return time.process_time() - began

        before = min([await cpu_of_pairs() for _ in range(5)])
        held = [Redisson(redis, key=f"{key}-{number}", ex=600) for number in range(10_000)]
        await asyncio.gather(*(lock.acquire() for lock in held))
        after = min([await cpu_of_pairs() for _ in range(5)])
        await asyncio.gather(*(lock.release() for lock in held))
        assert after < 4 * before  # a scan of all locks for each event would take 12 times as long

    run(main, any_server)
