"""`who` and `release` with locks that are really held."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import socket
import time
import uuid
from collections.abc import Iterator
from typing import Any

import pytest
from conftest import Run
from support.clients import Client, client_of
from support.programs import start
from support.servers import Server, found_binaries, running_server
from support.waiting import aeventually

from aioredlock_c import Lock, LockLostError, Redisson, Semaphore, stats
from aioredlock_c.__main__ import main as command


class Command:
    """Runs a command, and returns its exit status and its lines of output."""

    def __init__(self, server: Server, capsys: pytest.CaptureFixture[str]) -> None:
        self._server, self._capsys = server, capsys

    async def __call__(self, *words: str) -> tuple[int, list[str]]:
        url = f"{self._server.url}?decode_responses=True"  # as in the settings of many programs
        status = await asyncio.to_thread(command, [*words, "--url", url])
        output = self._capsys.readouterr()
        return status, output.out.splitlines() + output.err.splitlines()


@pytest.fixture
def call(server: Server, capsys: pytest.CaptureFixture[str]) -> Command:
    return Command(server, capsys)


def test_who_shows_the_holder_its_ttl_and_the_waiters(
    run: Run, server: Server, key: str, call: Command
) -> None:
    async def main(client: Client) -> None:
        async with client_of(server) as other, Lock(client, key, timeout=60):
            waits = asyncio.create_task(Lock(other, key).acquire())
            await aeventually(lambda: stats(other)["queued_now"])
            status, lines = await call("who", key)
            assert (status, lines[0]) == (0, f"{socket.gethostname()}:{os.getpid()}")
            summary = (
                r"requested .* ago, including any wait; expires in (59|60)\.\d s, .*; 1 process waits .*"
            )
            assert re.fullmatch(f"{key}: {summary}", lines[1])
            waits.cancel()
            await asyncio.wait([waits])

    run(main, server)


def test_who_shows_the_permits_of_a_semaphore(run: Run, server: Server, key: str, call: Command) -> None:
    async def main(client: Client) -> None:
        api = Semaphore(client, key, 3)
        async with api, api:
            status, lines = await call("who", key)
            assert status == 0 and len(lines) == 4
            assert [f"{key}:permit-{i}:" in lines[i + 1] for i in (1, 2)] == [True, True]
        assert await call("who", key) == (1, ["nobody"])

    run(main, server)


def test_who_lists_all_locks_among_other_keys(run: Run, key: str, capsys: pytest.CaptureFixture[str]) -> None:
    """The server has more keys than one SCAN returns."""

    async def main(client: Client) -> None:
        await client.mset({f"other-{i}": "x" * 36 for i in range(3000)})
        await client.rpush("a list", "x")
        await client.set(b"\xff", "no text")
        await client.set(b"\xfe", str(uuid.uuid4()), px=50_000)
        locks: list[Any] = [Lock(client, f"lock-{i}") for i in range(50)]
        locks += [Redisson(client, "ours"), client.lock("redis-py's", timeout=10)]
        for lock in locks:
            await lock.acquire()
        status, lines = await Command(server, capsys)("who")
        assert status == 0
        assert {line.split("  ")[0] for line in lines} == {lock.name for lock in locks} | {r"\udcfe"}
        await client.delete(b"\xfe")
        for lock in locks:
            await lock.release()
        assert await Command(server, capsys)("who") == (1, [])

    with running_server(next(iter(found_binaries()))) as server:
        run(main, server)


def test_release_notifies_the_holder_and_grants_the_lock_to_a_waiter(
    run: Run, server: Server, key: str, call: Command
) -> None:
    async def main(client: Client) -> None:
        async with client_of(server) as other:
            loss: asyncio.Future[LockLostError] = asyncio.get_running_loop().create_future()
            hanging = Lock(
                client, key, timeout=60, renew=True, on_lost=lambda _, error: loss.set_result(error)
            )
            await hanging.acquire()
            following = Lock(other, key, timeout=60, renew=True)
            waits = asyncio.create_task(following.acquire())
            await aeventually(lambda: stats(other)["queued_now"])
            begin = time.monotonic()
            status, lines = await call("release", key, "--force")
            assert status == 0 and "two holders may be in the critical section" in "".join(lines)
            assert (await loss).reason == "taken"
            assert await waits
            assert time.monotonic() - begin < 10  # the next renewal would be 20 s later
            assert not hanging.is_locked() and following.is_locked()
            await following.release()

    run(main, server)


@pytest.fixture
def hanging(any_server: Server, key: str) -> Iterator[Any]:
    """A process that is stopped while it holds the lock."""
    program = start(
        "import sys, redis; from aioredlock_c.sync import Lock\n"
        "with Lock(redis.Redis(port=int(sys.argv[1])), sys.argv[2], timeout=60, renew=True) as lock:\n"
        "    print(lock.local.token.decode(), flush=True); input()",
        any_server.port,
        key,
        flags=(),
    )
    assert program.stdout is not None and program.stdout.readline()
    program.send_signal(signal.SIGSTOP)
    yield program
    program.kill()
    program.communicate()


@pytest.mark.slow
def test_release_frees_the_lock_of_a_suspended_process(
    run: Run, any_server: Server, key: str, hanging: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    async def main(client: Client) -> None:
        assert await Lock(client, key).acquire(blocking=False) is False
        assert (await Command(any_server, capsys)("release", key, "--force"))[0] == 0
        async with Lock(client, key, blocking=False):
            hanging.send_signal(signal.SIGCONT)
            _, errors = await asyncio.to_thread(hanging.communicate, "\n", 20)
            assert "LockLostError" in errors

    run(main, any_server)


def test_release_requires_force(key: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        command(["release", key])
    assert "--force" in capsys.readouterr().err
