"""Fencing tokens: a later holder gets a higher token, and the documented recipe loses no update."""

from __future__ import annotations

import asyncio
import os
import random
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import redis.exceptions
from conftest import Run
from support import pages, servers
from support.clients import Client
from support.programs import environment
from support.proxied import proxy_before, via
from support.seed import SEED
from support.servers import Server, found_binaries, running_server
from support.waiting import aeventually

import aioredlock_c.testing
from aioredlock_c import Lock, LockLostError, Redisson, label_locks, owner
from aioredlock_c.sync import Lock as SyncLock

# ---- the recipe, with processes that are suspended between its steps ----

# Runs the recipe, and stops before its call of `update` number `stop`: 0 stores the token, 1 writes the balance, and
# -1 never stops. `edits` holds pairs of a text in the recipe and its replacement.
SUSPENDED = """
import os, signal, sys
source = sys.argv[2]
stop, edits = int(sys.argv[3]), sys.argv[4:]
for right, wrong in zip(edits[::2], edits[1::2]):
    assert right in source
    source = source.replace(right, wrong)
globals()["__name__"] = "recipe"
exec(compile(source, "recipe", "exec"))
real, calls = update, 0

def update(*arguments):
    global calls
    if calls == stop:
        os.kill(os.getpid(), signal.SIGSTOP)
    calls += 1
    real(*arguments)

real_deposit = deposit
deposit = lambda redis, _: real_deposit(redis, int(sys.argv[1]))
asyncio.run(main())
"""


class Bank:
    """An account with a balance of 100, and processes that deposit."""

    def __init__(self, server: Server, folder: Path, *edits: str) -> None:
        self.server, self._edits = server, edits
        self._source = pages.redirected(pages.files()["fencing.py"].code, server.url)
        self._folder = folder
        self._db = sqlite3.connect(folder / "bank.db", isolation_level=None)
        assert self.deposits(100).returncode == 0  # the recipe creates the account

    @property
    def balance(self) -> int:
        return int(self._db.execute("SELECT balance FROM account").fetchone()[0])

    def insert_without_token(self, balance: int) -> None:
        self._db.execute("REPLACE INTO account (id, balance) VALUES (17, ?)", [balance])

    def deposits(self, amount: int, stop: int = -1) -> subprocess.Popen[bytes]:
        """Start a process that deposits, and return when it has exited or stopped."""
        command = [sys.executable, "-c", SUSPENDED, str(amount), self._source, str(stop), *self._edits]
        process = subprocess.Popen(command, env=environment(), cwd=self._folder, stderr=subprocess.DEVNULL)
        if stop < 0:
            process.wait(20)
        else:
            assert os.WIFSTOPPED(os.waitpid(process.pid, os.WUNTRACED)[1])
        return process

    def suspended(self, amount: int, stop: int) -> subprocess.Popen[bytes]:
        """Start a process that stops, and delete its key as if the lease had expired."""
        process = self.deposits(amount, stop)
        self.server.admin().delete("lock:account:17")
        return process


def resume(process: subprocess.Popen[bytes]) -> int:
    process.send_signal(signal.SIGCONT)
    return process.wait(20)


@pytest.fixture
def bank(any_server: Server, tmp_path: Path) -> Bank:
    any_server.admin().delete("lock:account:17")
    return Bank(any_server, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("stop", [0, 1])
@pytest.mark.mutual_exclusion
def test_a_suspended_holder_cannot_write_after_its_successor(bank: Bank, stop: int) -> None:
    slow = bank.suspended(10, stop)
    assert bank.deposits(5).returncode == 0
    assert resume(slow) == 1
    assert bank.balance == 105


@pytest.mark.slow
@pytest.mark.parametrize("stop", [0, 1])
@pytest.mark.mutual_exclusion
def test_a_suspended_holder_cannot_write_during_its_successors_hold(bank: Bank, stop: int) -> None:
    slow = bank.suspended(10, stop)
    successor = bank.deposits(5, 1)
    assert resume(slow) == 1
    assert resume(successor) == 0
    assert bank.balance == 105


@pytest.mark.slow
def test_a_row_that_was_inserted_without_a_token_can_be_claimed(bank: Bank) -> None:
    bank.insert_without_token(40)
    assert bank.deposits(5).returncode == 0
    assert bank.balance == 45


# The well-known variant with one UPDATE: the row has no newer token yet when the suspended process resumes.
SINGLE_UPDATE = [
    'update("UPDATE account SET fence = ? WHERE id = 17 AND fence < ?", token, token)',
    "pass",
    'SET balance = ? WHERE id = 17 AND fence = ?", balance + amount, token)',
    'SET balance = ?, fence = ? WHERE id = 17 AND fence < ?", balance + amount, token, token)',
]


@pytest.mark.slow
def test_the_well_known_single_update_loses_a_deposit(any_server: Server, tmp_path: Path) -> None:
    """This shows that the schedules above can detect a wrong recipe."""
    bank = Bank(any_server, tmp_path, *SINGLE_UPDATE)
    slow, successor = bank.suspended(10, 0), bank.deposits(5, 0)
    resume(slow)
    assert bank.balance == 110
    assert resume(successor) == 0
    assert bank.balance == 105


# ---- the tokens ----


class Sample(NamedTuple):
    begin: float
    end: float
    number: int


def misordered(samples: list[Sample]) -> list[Sample]:
    """Return the samples whose token is not above that of every call that had ended before they began."""
    highest, found, ended = 0, [], sorted(samples, key=lambda each: each.end)
    for each in sorted(samples, key=lambda each: each.begin):
        while ended[0].end < each.begin:
            highest = max(highest, ended.pop(0).number)
        if each.number <= highest:
            found.append(each)
    return found


# A preloaded library that shifts the server's wall clock by the number of seconds in a file.
CLOCK = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>

static long moved(void)
{
    static const long *seconds;
    if (!seconds)
        seconds = mmap(0, sizeof(long), PROT_READ, MAP_SHARED, open(getenv("MOVED"), O_RDONLY), 0);
    return *seconds;
}

int clock_gettime(clockid_t id, struct timespec *t)
{
    static int (*real)(clockid_t, struct timespec *);
    if (!real)
        real = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(id, t);
    if (id == CLOCK_REALTIME)
        t->tv_sec += moved();
    return result;
}

int gettimeofday(struct timeval *restrict t, void *restrict zone)
{
    struct timespec now;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &now);
    t->tv_sec = now.tv_sec;
    t->tv_usec = now.tv_nsec / 1000;
    return 0;
}
"""


class Clock:
    """Controls the wall clock of a server that is started with `environment`."""

    def __init__(self, folder: Path) -> None:
        (folder / "clock.c").write_text(CLOCK)
        library, self._file = folder / "clock.so", folder / "moved"
        command = ["cc", "-shared", "-fPIC", "-O1", "-o", str(library), str(folder / "clock.c"), "-ldl"]
        subprocess.run(command, check=True, timeout=60)
        self._file.write_bytes(bytes(8))
        self.environment = {**os.environ, "LD_PRELOAD": str(library), "MOVED": str(self._file)}

    def move(self, seconds: int) -> None:
        """Set the offset from the real time."""
        with self._file.open("r+b") as file:
            file.write(seconds.to_bytes(8, sys.byteorder, signed=True))


async def collect_tokens(clients: list[Any], key: str, fault: Any, count: int) -> list[Sample]:
    """Call fence() in each hold, from tasks of several clients, and inject the fault 20 times meanwhile."""
    samples: list[Sample] = []
    running = True
    time = asyncio.get_running_loop().time

    async def work(client: Any) -> None:
        while running:  # before Python 3.12 asyncio.wait_for, which the client uses, may swallow the cancel
            with suppress(LockLostError, redis.exceptions.ConnectionError):
                async with Lock(client, key, raise_on_release_error=False) as lock:
                    begin, number = time(), await lock.fence()
                    samples.append(Sample(begin, time(), number))

    tasks = [asyncio.create_task(work(client)) for client in clients * 3]
    for _ in range(20):
        goal = len(samples) + count // 20
        await aeventually(lambda: len(samples) >= goal)  # noqa: B023
        fault()
    running = False
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    return samples


async def misordered_under(server: Server, clock: Clock, key: str, fault: str) -> list[Sample]:
    """Return the samples that are out of order under this fault."""
    rng = random.Random(SEED or fault)
    with proxy_before(server) as proxy:

        def inject() -> None:
            if "cut" in fault:
                proxy.cut()
            if "flush" in fault:
                server.admin().flushall()
            if "clock" in fault:
                clock.move(rng.randint(-3600, 3600))
            if "delete" in fault:
                server.admin().delete(key)

        async with via(proxy) as one, via(proxy) as two, via(server) as three:
            samples = await collect_tokens([one, two, three], key, inject, 400)
    clock.move(0)
    assert len({each.number for each in samples}) > 300
    return misordered(samples)


@pytest.fixture(scope="module")
def server_with_clock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Server, Clock]]:
    """Yield a server and its adjustable clock."""
    clock = Clock(tmp_path_factory.mktemp("clock"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(servers, "_plain_environment", lambda: clock.environment)
        with running_server(next(iter(found_binaries()))) as server:
            yield server, clock


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["cut", "flush", "cut and delete, clock moved"])
@pytest.mark.mutual_exclusion
@pytest.mark.seeded
def test_a_later_holder_gets_a_higher_token(
    run: Run, server_with_clock: tuple[Server, Clock], key: str, fault: str
) -> None:
    assert run(lambda: misordered_under(*server_with_clock, key, fault)) == []


@pytest.mark.slow
def test_tokens_can_decrease_after_data_loss_with_a_clock_set_back(
    run: Run, server_with_clock: tuple[Server, Clock], key: str
) -> None:
    """This is a documented limitation. It also shows that `misordered` can detect a violation."""
    assert run(lambda: misordered_under(*server_with_clock, key, "flush, clock moved"))


@pytest.mark.wall_clock
def test_a_token_that_arrives_after_a_hand_off_is_discarded(run: Run, any_server: Server, key: str) -> None:
    """A local hand-off keeps the lock's token, so the server accepts the former holder's late command."""

    async def main(client: Client) -> None:
        first, second = Lock(client, key), Lock(client, key)
        await first.acquire()
        waiting = asyncio.create_task(second.acquire())
        await aeventually(lambda: aioredlock_c.stats(client)["waiting_now"])
        late = asyncio.create_task(first.fence())
        await asyncio.sleep(0)
        await first.release()
        assert await waiting and second.uuid() == first.uuid()
        with pytest.raises(LockLostError):
            await late
        assert await second.fence() > 0
        await second.release()

    run(main, any_server)


def test_the_token_is_kept_for_a_day_after_the_clock_has_passed_it(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(client: Client) -> None:
        async with Lock(client, key) as lock:
            number = await lock.fence()
            assert 86_390_000 < await client.pttl(f"{key}:arl-fence") <= 86_400_000
            ahead = number + 3_600_000_000  # as if issued while the clock was an hour ahead
            await client.set(f"{key}:arl-fence", ahead)
            assert [await lock.fence(), await lock.fence()] == [ahead + 1, ahead + 2]
            assert 89_990_000 < await client.pttl(f"{key}:arl-fence") <= 90_000_000

    run(main, any_server)


@pytest.mark.parametrize(("how", "reason"), [("taken", "taken"), ("deleted", "deleted"), ("a list", None)])
def test_fence_detects_a_loss(run: Run, any_server: Server, key: str, how: str, reason: str | None) -> None:
    async def main(client: Client) -> None:
        lock = Lock(client, key)
        await lock.acquire()
        await client.delete(key)
        if how == "taken":
            await client.set(key, "somebody else")
        elif how == "a list":
            await client.rpush(key, "x")
        with pytest.raises(redis.exceptions.RedisError) as raised:
            await lock.fence()
        assert getattr(raised.value, "reason", None) == reason
        assert lock.is_locked() == (how == "a list")  # only the next renewal detects a key of another type
        await client.delete(key)
        with suppress(redis.exceptions.LockError):
            await lock.release()

    run(main, any_server)


def test_fence_raises_without_a_hold(run: Run, any_server: Server, key: str) -> None:
    async def main(client: Client) -> None:
        with pytest.raises(LockLostError, match="is not held"):
            await Lock(client, key).fence()
        lock = Lock(client, key)
        await lock.acquire(token="mine")  # handled by redis-py's implementation
        with pytest.raises(LockLostError, match="is not held"):
            await lock.fence()
        await lock.release()

    run(main, any_server)


def test_fence_works_after_a_late_label(
    run: Run, any_server: Server, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main(client: Client) -> None:
        monkeypatch.setattr(owner, "_label", None)
        async with Lock(client, f"{key}-before"):
            label_locks("late")
            async with Lock(client, key) as lock:
                assert await lock.fence() > 0
        await aioredlock_c.aclose(client)
        async with Lock(client, key) as lock:
            assert await lock.fence() > 0

    run(main, any_server)


def test_fence_needs_the_acl_permission_for_time(run: Run, any_server: Server, key: str) -> None:
    """`time` is needed in addition to what locks need."""
    admin: Any = any_server.admin()
    admin.execute_command(
        *f"ACL SETUSER {key} on >x resetkeys resetchannels -@all ~{key}* +hello +client|setinfo".split(),
        *"+set +get +del +exists +pexpire +pttl +eval +evalsha +ping".split(),
    )

    async def main(client: Client) -> None:
        async with Lock(client, key) as lock:
            with pytest.raises(redis.exceptions.RedisError, match="(?i)permission|acl"):
                await lock.fence()
            admin.execute_command("ACL", "SETUSER", key, "+time")
            assert await lock.fence() > 0

    run(main, any_server, username=key, password="x")
    admin.execute_command("ACL", "DELUSER", key)


def test_tokens_increase_across_lock_classes_and_on_the_testing_server(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(client: Any) -> list[int]:
        numbers = []
        for lock in (Lock(client, key), Redisson(client, key, prefix=""), Lock(client, key)):
            async with lock:
                numbers.append(await lock.fence())
        return numbers

    def synchronous(client: Any) -> int:
        with SyncLock(client, key) as lock:
            return lock.fence()

    numbers = [*run(main, any_server), synchronous(any_server.admin()), *run(main, any_server)]
    assert numbers == sorted(set(numbers))
    with aioredlock_c.testing.server():
        numbers = [*run(lambda: main(None)), synchronous(None), *run(lambda: main(None))]
        assert numbers == sorted(set(numbers))
