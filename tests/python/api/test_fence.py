"""Fencing numbers: who has the lock later has the higher one, and the recipe loses no update."""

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
from support import servers
from support.clients import Client
from support.programs import environment
from support.proxied import proxy_before, via
from support.servers import Server, found_binaries, running_server
from support.waiting import aeventually

import aioredlock_c.testing
from aioredlock_c import Lock, LockLostError, Redisson, label_locks, owner
from aioredlock_c.sync import Lock as SyncLock

RECIPE = Path(__file__).resolve().parents[3] / "docs/recipes/fencing.py"

# ---- the recipe, by processes that are suspended at a step ----

# Runs the recipe, and stops before a `change`: 0 shows the number, 1 writes; -1: nowhere. `spoil` is pairs of texts,
# of which the second takes the place of the first.
SUSPENDED = """
import os, signal, sys
source = open(sys.argv[2]).read()
stop, spoil = int(sys.argv[3]), sys.argv[4:]
for right, wrong in zip(spoil[::2], spoil[1::2]):
    assert right in source
    source = source.replace(right, wrong)
globals()["__name__"] = "recipe"
exec(compile(source, "recipe", "exec"))
real, calls = change, 0

def change(*arguments):
    global calls
    if calls == stop:
        os.kill(os.getpid(), signal.SIGSTOP)
    calls += 1
    real(*arguments)

asyncio.run(main(int(sys.argv[1])))
"""


class Bank:
    """An account with a balance of 100, and processes that deposit."""

    def __init__(self, server: Server, folder: Path, *spoil: str) -> None:
        self.server, self._spoil = server, spoil
        self._environment = environment(REDIS_URL=server.url, BANK=str(folder / "bank.db"))
        self._db = sqlite3.connect(folder / "bank.db", isolation_level=None)
        self._db.execute(
            "CREATE TABLE account (id INTEGER, balance INTEGER, fence INTEGER NOT NULL DEFAULT 0)"
        )
        self._db.execute("INSERT INTO account (id, balance) VALUES (17, 100)")

    @property
    def balance(self) -> int:
        return int(self._db.execute("SELECT balance FROM account").fetchone()[0])

    def deposits(self, amount: int, stop: int = -1) -> subprocess.Popen[bytes]:
        """Returns when the process has ended or stopped."""
        command = [sys.executable, "-c", SUSPENDED, str(amount), str(RECIPE), str(stop), *self._spoil]
        process = subprocess.Popen(command, env=self._environment, stderr=subprocess.DEVNULL)
        if stop < 0:
            process.wait(20)
        else:
            assert os.WIFSTOPPED(os.waitpid(process.pid, os.WUNTRACED)[1])
        return process

    def suspended(self, amount: int, stop: int) -> subprocess.Popen[bytes]:
        """One that has stopped for longer than its lease."""
        process = self.deposits(amount, stop)
        self.server.admin().delete("account-17")
        return process


def goes_on(process: subprocess.Popen[bytes]) -> int:
    process.send_signal(signal.SIGCONT)
    return process.wait(20)


@pytest.fixture
def bank(any_server: Server, tmp_path: Path) -> Bank:
    any_server.admin().delete("account-17")
    return Bank(any_server, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("stop", [0, 1])
@pytest.mark.mutual_exclusion
def test_who_was_suspended_changes_nothing(bank: Bank, stop: int) -> None:
    slow = bank.suspended(10, stop)
    assert bank.deposits(5).returncode == 0
    assert goes_on(slow) == 1
    assert bank.balance == 105


@pytest.mark.slow
@pytest.mark.parametrize("stop", [0, 1])
@pytest.mark.mutual_exclusion
def test_who_wakes_while_the_next_one_works_changes_nothing(bank: Bank, stop: int) -> None:
    slow = bank.suspended(10, stop)
    rightful = bank.deposits(5, 1)
    assert goes_on(slow) == 1
    assert goes_on(rightful) == 0
    assert bank.balance == 105


# As the only write: nobody has shown the row a number when the suspended one wakes.
WELL_KNOWN = [
    'change("UPDATE account SET fence = ? WHERE id = 17 AND fence < ?", number, number)',
    "pass",
    'SET balance = ? WHERE id = 17 AND fence = ?", balance + amount, number)',
    'SET balance = ?, fence = ? WHERE id = 17 AND fence < ?", balance + amount, number, number)',
]


@pytest.mark.slow
def test_the_well_known_single_update_loses_a_deposit(any_server: Server, tmp_path: Path) -> None:
    """So these schedules find a recipe that is wrong."""
    bank = Bank(any_server, tmp_path, *WELL_KNOWN)
    slow, rightful = bank.suspended(10, 0), bank.deposits(5, 0)
    goes_on(slow)
    assert bank.balance == 110
    assert goes_on(rightful) == 0
    assert bank.balance == 105


# ---- the numbers ----


class Drawn(NamedTuple):
    begin: float
    end: float
    number: int


def misordered(drawn: list[Drawn]) -> list[Drawn]:
    """The judge: what began after another had ended has a higher number."""
    highest, found, ended = 0, [], sorted(drawn, key=lambda each: each.end)
    for each in sorted(drawn, key=lambda each: each.begin):
        while ended[0].end < each.begin:
            highest = max(highest, ended.pop(0).number)
        if each.number <= highest:
            found.append(each)
    return found


# A server whose clock the test moves: so many seconds stand in a file.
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
    """Of a server that is started with this environment."""

    def __init__(self, folder: Path) -> None:
        (folder / "clock.c").write_text(CLOCK)
        library, self._file = folder / "clock.so", folder / "moved"
        command = ["cc", "-shared", "-fPIC", "-O1", "-o", str(library), str(folder / "clock.c"), "-ldl"]
        subprocess.run(command, check=True, timeout=60)
        self._file.write_bytes(bytes(8))
        self.environment = {**os.environ, "LD_PRELOAD": str(library), "MOVED": str(self._file)}

    def move(self, seconds: int) -> None:
        """To so far from the right time."""
        with self._file.open("r+b") as file:
            file.write(seconds.to_bytes(8, sys.byteorder, signed=True))


async def draw(clients: list[Any], key: str, fault: Any, count: int) -> list[Drawn]:
    """Tasks of several clients draw a number in each hold; a fault happens 20 times meanwhile."""
    drawn: list[Drawn] = []
    going_on = True
    time = asyncio.get_running_loop().time

    async def work(client: Any) -> None:
        while going_on:  # before Python 3.12 asyncio.wait_for, which the client uses, may swallow the cancel
            with suppress(LockLostError, redis.exceptions.ConnectionError):
                async with Lock(client, key, raise_on_release_error=False) as lock:
                    begin, number = time(), await lock.fence()
                    drawn.append(Drawn(begin, time(), number))

    tasks = [asyncio.create_task(work(client)) for client in clients * 3]
    for _ in range(20):
        goal = len(drawn) + count // 20
        await aeventually(lambda: len(drawn) >= goal)  # noqa: B023
        fault()
    going_on = False
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    return drawn


async def misordered_under(server: Server, clock: Clock, key: str, fault: str) -> list[Drawn]:
    """What is out of order under one kind of fault."""
    dice = random.Random(fault)
    with proxy_before(server) as proxy:

        def happen() -> None:
            if "cut" in fault:
                proxy.cut()
            if "flush" in fault:
                server.admin().flushall()
            if "clock" in fault:
                clock.move(dice.randint(-3600, 3600))
            if "delete" in fault:
                server.admin().delete(key)

        async with via(proxy) as one, via(proxy) as two, via(server) as three:
            drawn = await draw([one, two, three], key, happen, 400)
    clock.move(0)
    assert len({each.number for each in drawn}) > 300
    return misordered(drawn)


@pytest.fixture(scope="module")
def moved(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Server, Clock]]:
    """A server, and its clock."""
    clock = Clock(tmp_path_factory.mktemp("clock"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(servers, "_plain_environment", lambda: clock.environment)
        with running_server(next(iter(found_binaries()))) as server:
            yield server, clock


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["cut", "flush", "cut and delete, clock moved"])
@pytest.mark.mutual_exclusion
def test_who_comes_later_has_a_higher_number(
    run: Run, moved: tuple[Server, Clock], key: str, fault: str
) -> None:
    assert run(lambda: misordered_under(*moved, key, fault)) == []


@pytest.mark.slow
def test_not_where_the_data_are_gone_and_the_clock_was_set_back(
    run: Run, moved: tuple[Server, Clock], key: str
) -> None:
    """What "Fencing" says; and the judge finds it."""
    assert run(lambda: misordered_under(*moved, key, "flush, clock moved"))


@pytest.mark.wall_clock
def test_a_number_that_comes_after_a_hand_off_is_none(run: Run, any_server: Server, key: str) -> None:
    """The next task has the same token: the server takes the late question for its own."""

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


def test_the_number_is_kept_for_a_day_after_the_clock_has_passed_it(
    run: Run, any_server: Server, key: str
) -> None:
    async def main(client: Client) -> None:
        async with Lock(client, key) as lock:
            number = await lock.fence()
            assert 86_390_000 < await client.pttl(f"{key}:arl-fence") <= 86_400_000
            ahead = number + 3_600_000_000  # drawn when the clock was an hour ahead
            await client.set(f"{key}:arl-fence", ahead)
            assert [await lock.fence(), await lock.fence()] == [ahead + 1, ahead + 2]
            assert 89_990_000 < await client.pttl(f"{key}:arl-fence") <= 90_000_000

    run(main, any_server)


@pytest.mark.parametrize(("how", "reason"), [("taken", "taken"), ("deleted", "deleted"), ("a list", None)])
def test_a_loss_that_nobody_knows_of_yet_is_told(
    run: Run, any_server: Server, key: str, how: str, reason: str | None
) -> None:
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
        assert lock.is_locked() == (how == "a list")  # that the next renewal finds
        await client.delete(key)
        with suppress(redis.exceptions.LockError):
            await lock.release()

    run(main, any_server)


def test_who_holds_nothing_gets_none(run: Run, any_server: Server, key: str) -> None:
    async def main(client: Client) -> None:
        with pytest.raises(LockLostError, match="is not held"):
            await Lock(client, key).fence()
        lock = Lock(client, key)
        await lock.acquire(token="mine")  # redis-py's own code serves it
        with pytest.raises(LockLostError, match="is not held"):
            await lock.fence()
        await lock.release()

    run(main, any_server)


def test_a_label_that_is_set_late(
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


def test_a_user_without_the_right(run: Run, any_server: Server, key: str) -> None:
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


def test_both_classes_the_synchronous_lock_and_the_server_in_memory(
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
