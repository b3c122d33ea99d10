"""A proxy drops, repeats or inserts one reply or command at each position of a workload (rule 12).

Half of the workload's names belong to another client, and no call for those may succeed. Receipts cannot detect a
foreign reply directly after a receipt, so nothing is inserted there.
"""

import asyncio
import contextlib
import itertools
import random
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import redis.asyncio
from support import fixtures
from support.attempts import reconnect_at_once, wrong_receipts
from support.exclusion import assert_exclusive
from support.looped import HOST
from support.losing import LONG_LEASE
from support.protected import end_grace_period
from support.proxy import reply_length
from support.seed import SEED

from aioredlock_c import Lock, ReadWriteLock, _core, protect_locks, sync
from aioredlock_c._io_thread.call import call

module_server = fixtures.module_server
pytestmark = [pytest.mark.seeded, pytest.mark.mutual_exclusion]

OTHER = "00000000-0000-8001-8000-000000000000"  # a holder that serves the queue
TAKEN = True, False, False, True, False, True
WORKLOADS = "try", "wait", "renew", "read", "write", "protected", "sync"
INSERTS = b"+OK\r\n", b":1\r\n", b":0\r\n", b"_\r\n", b"*1\r\n:1\r\n", b"-BUSY x\r\n"
FAULTS = (*itertools.product(["reply", "command"], [0, 2]), *(("reply", each) for each in INSERTS))
CONCURRENT_TRIALS = 6
QUICK_TRIALS = 6


class ShiftingProxy:
    """While it `is_armed`, it applies `fault` to the item at `position`: a number of copies, or bytes to insert."""

    def __init__(self, target, fault, position):
        self._target, (self._side, self._change), self._position = target, fault, position
        self._writers, self._tasks = [], []
        self.is_armed, self.seen = False, {"reply": [], "command": []}

    async def __aenter__(self):
        self._listener = await asyncio.start_server(self._accept, HOST, 0)
        self.port = self._listener.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_):
        self._listener.close()
        for writer in self._writers:
            writer.close()
        await asyncio.gather(*self._tasks)

    def _accept(self, reader, writer):
        self._writers.append(writer)
        self._tasks.append(asyncio.ensure_future(self._serve(reader, writer)))

    async def _serve(self, reader, writer):
        replies, server = await asyncio.open_connection(*self._target)
        await asyncio.gather(self._pump(reader, server, "command"), self._pump(replies, writer, "reply"))

    async def _pump(self, reader, writer, side):
        rest = b""
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while chunk := await reader.read(65536):
                rest += chunk
                while (length := reply_length(rest)) and not writer.is_closing():
                    writer.write(self._spoiled(rest[:length], side))
                    rest = rest[length:]

    def _spoiled(self, item, side):
        if not self.is_armed or item.startswith(b">"):
            return item
        earlier = self.seen[side]
        is_due = side == self._side and len(earlier) == self._position
        follows_receipt = bool(earlier) and earlier[-1].startswith(b"$17\r\n#")
        earlier.append(item)
        if is_due and isinstance(self._change, int):
            return item * self._change
        return self._change + item if is_due and not follows_receipt else item


class Trial:
    """One run of a workload, with a new client."""

    def __init__(self, server, workload, threads):
        self._server, self._workload, self._threads = server, workload, threads

    async def run(self, fault=("reply", 1), position=None):
        """Return the number of replies to the workload."""
        library = redis if self._workload == "sync" else redis.asyncio
        async with ShiftingProxy(self._server.address, fault, position) as proxy:
            self._client = library.Redis(host=HOST, port=proxy.port, socket_timeout=0.5, driver_info=None)
            if self._workload == "protected":
                protect_locks(self._client, replicas=0, grace=LONG_LEASE)
            try:
                await self._wait_until_working()
                locks = [await self._prepare(is_taken) for is_taken in TAKEN]
                method = "reacquire" if self._workload == "renew" else "acquire"
                proxy.is_armed = True
                await asyncio.gather(*map(self._use, locks, TAKEN, itertools.repeat(method)))
                proxy.is_armed = False
                await self._wait_until_working()
            finally:
                await (self._call(lambda: call(self._close)) if library is redis else self._close())
        return len(proxy.seen["reply"])

    async def _close(self):
        if session := _core._session_of(self._client.connection_pool):
            session._close()  # without the wait for repeated releases

    def _lock(self, name):
        if self._workload in ("read", "write"):
            return getattr(ReadWriteLock(self._client, name, blocking=False), self._workload)
        if self._workload == "sync":
            return sync.Lock(self._client, name, timeout=LONG_LEASE, blocking=False, thread_local=False)
        wait = {"blocking_timeout": 0.1} if self._workload == "wait" else {"blocking": False}
        return Lock(self._client, name, timeout=LONG_LEASE, thread_local=False, **wait)

    def _call(self, method):
        if self._workload == "sync":
            return asyncio.get_running_loop().run_in_executor(self._threads, method)
        return method()

    async def _prepare(self, is_taken):
        lock, admin = self._lock(name := uuid.uuid4().hex), self._server.admin()
        if self._workload == "renew":
            assert await lock.acquire(blocking=True)
        if is_taken and self._workload == "write":
            admin.sadd(f"{name}:arl-readers", reader := "a" * 32)
            name = f"{name}:arl-readers:{reader}"
        if is_taken:
            admin.set(name, OTHER, ex=600)
        return lock

    async def _use(self, lock, is_taken=False, method="acquire"):
        with contextlib.suppress(redis.RedisError):
            if has_succeeded := await self._call(getattr(lock, method)):
                assert_exclusive(not is_taken, f"{method} has succeeded for the name of another client")
                await self._call(lock.release)
            return has_succeeded

    async def _wait_until_working(self):
        """The `run` fixture ends a client that never recovers."""
        while not await self._use(self._lock(uuid.uuid4().hex)):
            await asyncio.sleep(0)


def sweep(run, server, workload, count=None):
    """Try `count` drawn pairs of a fault and a position, or all. Return how many wrong receipts were noticed."""

    async def work_through(cases):
        for case in cases:
            print(case)  # shown after a failure
            await Trial(server, workload, threads).run(*case)

    async def main(cases):
        await asyncio.gather(*map(work_through, [iter(cases)] * CONCURRENT_TRIALS))

    end_grace_period(server)
    with ThreadPoolExecutor(CONCURRENT_TRIALS * len(TAKEN)) as threads, wrong_receipts() as warnings:
        replies = run(Trial(server, workload, threads).run)
        assert not warnings
        cases = list(itertools.product(FAULTS, range(replies)))
        if count:
            # This would grant the first name, which is taken.
            cases = [
                (("reply", INSERTS[workload != "try"]), 0),
                *random.Random(SEED).sample(cases, count - 1),
            ]
        while batch := cases[: 10 * CONCURRENT_TRIALS]:  # each within the time limit of `run`
            run(lambda: main(batch))
            del cases[: len(batch)]
    return len(warnings)


@pytest.fixture(autouse=True)
def quick_reconnects(monkeypatch):
    reconnect_at_once(monkeypatch)
    # No stall of the machine may leave a connection without receipts.
    monkeypatch.setattr("aioredlock_c._session.receipts.SAMPLE_TIMEOUT_SHARE", 60.0)


@pytest.mark.portable
@pytest.mark.parametrize("workload", ["try", "renew"])
def test_a_shift_at_drawn_positions(run, module_server, workload):
    assert sweep(run, module_server, workload, QUICK_TRIALS)


@pytest.mark.slow
@pytest.mark.parametrize("workload", WORKLOADS)
def test_a_shift_at_each_position(run, module_server, workload):
    assert sweep(run, module_server, workload)
