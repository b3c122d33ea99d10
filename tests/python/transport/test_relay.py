"""Locks through a relay, which sends each command with fakeredis or with any coroutine function."""

from __future__ import annotations

import asyncio
import importlib.util
import logging
import random
import socket
import threading
from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import MagicMock

import fakeredis
import pytest
import redis.exceptions
from conftest import Run
from support.clients import Client, on_server
from support.losing import LONG_LEASE, skip_time, told
from support.seed import SEED
from support.servers import Server
from support.waiting import HANG_TIMEOUT, aeventually

from aioredlock_c import LockLostError, Redisson, Relay, aclose, stats
from aioredlock_c._transport.relay import RelayRoute

Execute = Callable[..., Awaitable[Any]]

CLIENTS: dict[str, Callable[[], Any]] = {
    "fakeredis": fakeredis.FakeAsyncRedis,
    "fakeredis, texts": lambda: fakeredis.FakeAsyncRedis(decode_responses=True),
    "fakeredis, valkey": fakeredis.FakeAsyncValkey,
    "relay": lambda: Relay(fakeredis.FakeAsyncRedis().execute_command),
    "relay, retries": lambda: Relay(fakeredis.FakeAsyncRedis().execute_command, retries=True),
}


@pytest.fixture(params=CLIENTS)
def client(request: pytest.FixtureRequest) -> Any:
    """Each kind of client in turn, with its own fake server."""
    return CLIENTS[request.param]()


async def value_of(client: Any, key: str = "x") -> str | None:
    value = await client.execute_command("GET", on_server(key))
    return value.decode() if isinstance(value, bytes) else value


# ---- each kind of client ----


@pytest.mark.mutual_exclusion
def test_mutual_exclusion(run: Run, client: Any) -> None:
    async def main() -> None:
        count, inside = 0, 0

        async def work() -> None:
            nonlocal count, inside
            for _ in range(5):
                async with Redisson(client, key="x", retry_count=None) as lock:
                    assert lock is not None
                    inside += 1
                    assert inside == 1
                    before = count
                    await asyncio.sleep(0)
                    count, inside = before + 1, 0

        await asyncio.gather(*(work() for _ in range(20)))
        assert count == 100
        await aeventually(lambda: stats(client)["held_now"] == 0)
        assert await value_of(client) is None

    run(main)


def test_the_key_has_the_token_and_the_ttl(run: Run, client: Any) -> None:
    async def main() -> None:
        lock = Redisson(client, key="x", ex=5)
        assert not await lock.locked()
        async with lock:
            assert await value_of(client) == lock.uuid()
            assert 4000 < await client.execute_command("PTTL", on_server("x")) <= 5000
            assert await lock.locked()
            assert await Redisson(client, key="x").acquire(blocking=False) is False
            await lock.extend(60)
            assert await client.execute_command("PTTL", on_server("x")) > 55_000
        assert await value_of(client) is None

    run(main)


@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_lease_is_renewed(run: Run, client: Any) -> None:
    async def main() -> None:
        async with Redisson(client, key="x", ex=0.8) as lock:
            assert lock is not None
            for _ in range(11):
                await asyncio.sleep(0.1)
                lock.ensure_held()

    run(main)


def test_a_loss_is_reported_with_its_reason(run: Run, client: Any) -> None:
    async def main() -> None:
        lock = Redisson(client, key="x", ex=LONG_LEASE)
        for command, reason in (
            (("DEL", on_server("x")), "deleted"),
            (("SET", on_server("x"), "another"), "taken"),
        ):
            assert await lock.acquire()
            await client.execute_command(*command)
            skip_time(LONG_LEASE / 2)  # until a renewal
            await aeventually(lambda: not lock.is_locked())
            with pytest.raises(LockLostError) as caught:
                await lock.release()
            assert caught.value.reason == reason

    run(main)


@pytest.mark.mutual_exclusion
def test_redis_pys_lock_and_a_relayed_lock_exclude_each_other(run: Run) -> None:
    async def main() -> None:
        fake: Any = fakeredis.FakeAsyncRedis()
        async with fake.lock(on_server("x"), timeout=5):
            assert await Redisson(fake, key="x").acquire(blocking=False) is False
        async with Redisson(fake, key="x"):
            assert await fake.lock(on_server("x"), blocking=False).acquire() is False

    run(main)


def test_a_cancelled_acquire_leaves_nothing(run: Run, client: Any) -> None:
    async def main() -> None:
        for count in range(12):
            lock = Redisson(client, key="x")
            task = asyncio.create_task(lock.acquire())
            for _ in range(count):
                await asyncio.sleep(0)
            task.cancel()
            if (await asyncio.gather(task, return_exceptions=True))[0] is True:
                await lock.release()
        await aeventually(lambda: stats(client)["held_now"] == stats(client)["waiting_now"] == 0)
        async with Redisson(client, key="x", blocking_timeout=5, required=True):
            pass

    run(main)


def test_nothing_is_left_when_the_loop_ends(
    run: Run, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("aioredlock_c._session.shutdown.DRAIN_TIMEOUT", HANG_TIMEOUT)
    server = fakeredis.FakeServer()
    locks = []

    async def main() -> None:
        client = fakeredis.FakeAsyncRedis(server=server)
        locks.append(Redisson(client, key="x", ex=LONG_LEASE))
        assert await locks[0].acquire()
        asyncio.create_task(Redisson(client, key="x", retry_count=None).acquire())
        await aeventually(lambda: stats(client)["waiting_now"])

    run(main)
    assert fakeredis.FakeRedis(server=server).keys() == []
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


def test_aclose(run: Run, client: Any) -> None:
    async def main() -> None:
        assert await Redisson(client, key="x").acquire()
        await aclose(client)
        assert await value_of(client) is None
        async with Redisson(client, key="x", required=True):
            pass

    run(main)


def test_over_a_real_server(run: Run, any_server: Server, key: str) -> None:
    async def main(redis: Client) -> None:
        relay = Relay(redis.execute_command)
        async with Redisson(relay, key=key, required=True) as lock:
            assert await lock.locked()
            assert await Redisson(redis, key=key).acquire(blocking=False) is False

    run(main, any_server)


# ---- limitations and their messages ----


def test_the_limitations_are_logged_once(run: Run, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        relay = Relay(fakeredis.FakeAsyncRedis().execute_command)
        for key in "xyz":
            async with Redisson(relay, key=key):
                pass

    caplog.set_level(logging.INFO, "aioredlock_c")
    run(main)
    assert told(caplog) == [
        "locks use a relay: waiters poll, and leases are not renewed while the event loop is blocked"
    ]


def test_fakeredis_without_lua(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        with pytest.raises(ImportError, match=r'pip install "fakeredis\[lua\]"'):
            await Redisson(fakeredis.FakeAsyncRedis(), key="x").acquire()

    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None)
    run(main)


def test_an_unsupported_argument_raises() -> None:
    with pytest.raises(TypeError, match="synchronous"):
        Redisson(fakeredis.FakeRedis(), key="x")
    with pytest.raises(
        TypeError, match="execute must be a coroutine function, like client.execute_command, not str"
    ):
        Relay("redis://localhost")  # type: ignore[arg-type]


# ---- faulty relay functions ----


def flawed(flaw: Callable[[Execute, str, tuple[Any, ...]], Awaitable[Any]], **options: Any) -> Relay:
    """Return a relay whose SET and EVAL commands go through `flaw(execute, command, arguments)`."""
    fake: Any = fakeredis.FakeAsyncRedis()

    async def execute(command: str, *words: Any) -> Any:
        if command in ("SET", "EVAL"):
            return await flaw(fake.execute_command, command, words)
        return await fake.execute_command(command, *words)

    return Relay(execute, **options)


@pytest.mark.parametrize("error", [ValueError("a"), KeyError(3), redis.exceptions.ResponseError("no")])
def test_an_exception_of_the_function_reaches_the_waiter_unchanged(run: Run, error: Exception) -> None:
    async def fail(*_: Any) -> Any:
        raise error

    async def main() -> None:
        with pytest.raises(type(error)) as caught:
            await Redisson(flawed(fail), key="x").acquire()
        assert caught.value is error
        with pytest.raises(type(error)) as caught:
            await Redisson(Relay(fail), key="x", blocking_timeout=60).acquire()
        assert caught.value is error

    run(main)


def test_a_server_without_scripts_grants_no_lock(run: Run) -> None:
    """Such a lock could be neither renewed nor released."""
    tried = False

    async def refuse(execute: Execute, command: str, words: tuple[Any, ...]) -> Any:
        nonlocal tried
        tried |= command == "SET"
        raise redis.exceptions.ResponseError(f"unknown command '{command}', with args beginning with: ")

    async def main() -> None:
        with pytest.raises(redis.exceptions.ResponseError, match="unknown command 'EVAL'"):
            await Redisson(flawed(refuse), key="x", retry_count=None).acquire()
        assert not tried

    run(main)


def test_a_multiline_error_is_logged_on_one_line(run: Run, caplog: pytest.LogCaptureFixture) -> None:
    async def fail(execute: Execute, command: str, words: tuple[Any, ...]) -> Any:
        if command == "EVAL" and words[2] == b"redisson:x":
            raise redis.exceptions.ResponseError("first\nsecond")
        return await execute(command, *words)

    async def main() -> None:
        with pytest.raises(LookupError):  # this takes precedence, so the failed release is only logged
            async with Redisson(flawed(fail), key="x"):
                raise LookupError
        assert "first\\nsecond" in told(caplog)[-1]

    run(main)


@pytest.mark.parametrize(
    "text", ["NOREPLICAS Not enough good replicas", "NOREPLICAS: as valkey-glide has it"]
)
def test_a_transient_error_is_retried(run: Run, text: str) -> None:
    left = 3

    async def loads(execute: Execute, command: str, words: tuple[Any, ...]) -> Any:
        nonlocal left
        left -= 1
        if left > 0:
            raise redis.exceptions.ResponseError(text)
        return await execute(command, *words)

    async def main() -> None:
        assert await Redisson(flawed(loads), key="x", blocking_timeout=10).acquire()

    with pytest.warns(ResourceWarning):
        run(main)


class UnavailableError(ConnectionError):
    """The connection error of a client library that the package does not know."""


def test_an_unlimited_wait_outlasts_an_outage(run: Run) -> None:
    fake: Any = fakeredis.FakeAsyncRedis()
    is_down = True

    async def execute(*words: Any) -> Any:
        if is_down:  # the client has met a replica, and is looking for another server
            raise UnavailableError("no server found") from redis.exceptions.ReadOnlyError("a replica")
        return await fake.execute_command(*words)

    async def main() -> None:
        nonlocal is_down
        relay = Relay(execute)
        with pytest.raises(UnavailableError, match="lock 'x': no server found"):
            await Redisson(relay, key="x").acquire()
        lock = Redisson(relay, key="x", retry_count=None)
        waiter = asyncio.create_task(lock.acquire())
        await asyncio.sleep(0.3)
        assert not waiter.done()
        is_down = False
        assert await asyncio.wait_for(waiter, 5)
        is_down = True
        await asyncio.sleep(0.05)
        is_down = False
        await lock.release()
        assert await value_of(relay) is None

    run(main)


def test_an_unknown_host_fails_even_an_unlimited_wait(run: Run) -> None:
    async def execute(*_: Any) -> Any:
        raise UnavailableError("no such host") from socket.gaierror(
            socket.EAI_NONAME, "Name or service not known"
        )

    async def main() -> None:
        with pytest.raises(UnavailableError, match="lock 'x': no such host"):
            await asyncio.wait_for(
                Redisson(Relay(execute), key="x", retry_count=None).acquire(), HANG_TIMEOUT
            )

    run(main)


@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_call_that_never_returns_times_out(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Locks with other keys are renewed and acquired meanwhile."""

    async def hang(execute: Execute, command: str, words: tuple[Any, ...]) -> Any:
        if on_server("stuck").encode() in words:
            await asyncio.Event().wait()
        return await execute(command, *words)

    async def main() -> None:
        relay = flawed(hang)
        async with Redisson(relay, key="x", ex=1.5) as held:
            assert held is not None
            with pytest.raises(redis.exceptions.TimeoutError, match="did not answer"):
                await Redisson(relay, key="stuck").acquire()
            held.ensure_held()
            begin = asyncio.get_running_loop().time()
            async with Redisson(relay, key="y"):
                assert asyncio.get_running_loop().time() - begin < 0.7

    monkeypatch.setattr(RelayRoute, "reply_timeout", 1.0)
    run(main)


@pytest.mark.parametrize("nonsense", [7, False, b"QUEUED", [], MagicMock(), 1.0, "x" * 10_000], ids=type)
def test_an_impossible_reply_raises(run: Run, nonsense: Any) -> None:
    async def answer(*_: Any) -> Any:
        return nonsense

    async def main() -> None:
        with pytest.raises(TypeError, match="unexpected reply to SET") as caught:
            await Redisson(Relay(answer), key="x").acquire()
        assert len(str(caught.value)) < 200

    run(main)


def test_a_function_that_returns_no_awaitable_raises(run: Run) -> None:
    async def main() -> None:
        with pytest.raises(TypeError, match="await"):
            await Redisson(Relay(MagicMock(return_value=None)), key="x").acquire()

    run(main)


@pytest.mark.wall_clock
def test_a_client_that_repeats_commands(run: Run) -> None:
    """The second execution of a SET finds the key held, with the caller's own token."""

    async def twice(execute: Execute, command: str, words: tuple[Any, ...]) -> Any:
        await execute(command, *words)
        return await execute(command, *words)

    async def main() -> None:
        relay = flawed(twice, retries=True)
        for _ in range(20):
            async with Redisson(relay, key="x", required=True, blocking_timeout=1):
                assert await value_of(relay) is not None
        assert await value_of(relay) is None

    run(main)


@pytest.mark.wall_clock
def test_each_key_has_one_command_in_flight(run: Run) -> None:
    in_flight: list[Any] = []
    most = 0

    async def slow(execute: Execute, command: str, words: tuple[Any, ...]) -> Any:
        nonlocal most
        key = words[0] if command == "SET" else words[2]
        assert key not in in_flight
        in_flight.append(key)
        most = max(most, len(in_flight))
        await asyncio.sleep(random.uniform(0, 0.01))
        in_flight.remove(key)
        return await execute(command, *words)

    async def work(relay: Relay, key: int) -> None:
        for _ in range(3):
            async with Redisson(relay, key=key, ex=0.1, required=True, retry_count=None):
                await asyncio.sleep(random.uniform(0, 0.1))

    async def main() -> None:
        relay = flawed(slow)
        await asyncio.gather(*(work(relay, number % 10) for number in range(20)))

    run(main)
    assert most > 5


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.mutual_exclusion
@pytest.mark.seeded
def test_mutual_exclusion_under_random_faults(run: Run, seed: int) -> None:
    """The faults are delays, lost replies, and commands that are executed twice or never."""
    chance = random.Random(SEED + seed)
    holders: dict[int, int] = {}

    async def wild(execute: Execute, command: str, words: tuple[Any, ...]) -> Any:
        await asyncio.sleep(chance.choice((0, 0, 0.001, 0.01)))
        fault = chance.random()
        if fault < 0.02:
            raise redis.exceptions.ConnectionError("not sent")
        reply = await execute(command, *words)
        if fault < 0.04:
            raise redis.exceptions.TimeoutError("no reply")
        return await execute(command, *words) if fault < 0.1 else reply

    async def work(relay: Relay, key: int) -> None:
        for _ in range(8):
            async with Redisson(relay, key=key, ex=4, retry_count=None) as lock:
                assert lock is not None
                assert holders.setdefault(key, 0) == 0
                holders[key] += 1
                await asyncio.sleep(chance.uniform(0, 0.01))
                assert holders[key] == 1 and lock.is_locked()
                holders[key] -= 1

    async def main() -> None:
        relay = flawed(wild, retries=True)
        await asyncio.wait_for(asyncio.gather(*(work(relay, number % 4) for number in range(12))), 40)

    run(main)


def test_a_relay_starts_no_watchdog_thread(run: Run) -> None:
    async def main() -> None:
        async with Redisson(fakeredis.FakeAsyncRedis(), key="x"):
            assert threading.active_count() == before

    before = threading.active_count()
    run(main)


@pytest.mark.parametrize("error", [KeyError, PermissionError, redis.exceptions.ResponseError])
def test_a_relay_that_accepts_only_its_own_keys(run: Run, error: type[Exception]) -> None:
    fake = fakeredis.FakeAsyncRedis()

    async def execute(command: str, *arguments: bytes) -> Any:
        if not arguments[0 if command == "SET" else 2].startswith(b"redisson:europe:"):
            raise error("no server for this key")
        return await fake.execute_command(command, *arguments)

    async def main() -> None:
        async with Redisson(Relay(execute), key="europe:job") as lock:
            assert lock is not None and lock.is_locked()

    run(main)
