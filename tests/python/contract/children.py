"""The programs of child processes. Each gets a port, and pairs of a subject's ID and a name."""

import asyncio
import gc
import json
import logging
import os
import sys
import time
import warnings

import redis
import redis.asyncio

from aioredlock_c import LockError, LockLostError, LockNotAcquiredError, stats
from contract.holder import Holder, in_thread, start_block
from contract.stopping import fork_call
from contract.subjects import BY_ID

ROUNDS = 5
_kept = []  # so that garbage collection is not what releases a lock


def connect(subject, port):
    return (redis if subject.threaded else redis.asyncio).Redis(host="127.0.0.1", port=port)


async def report_and_wait(value):
    print(json.dumps(value), flush=True)
    await in_thread(sys.stdin.readline)


async def contend(port, locks):
    """Report for each lock when the subject and its rival were inside, by the clock that processes share."""

    async def work(subject, client, name):
        visits = []
        for _ in range(ROUNDS):
            holder = await Holder(subject, subject.create(client, name)).entered()
            entered_at = time.monotonic()
            await asyncio.sleep(0.002)
            visits.append((entered_at, time.monotonic(), subject.side == "read"))
            await holder.leave()
        return visits

    async def compete(subject, name):
        workers = (subject, subject, subject.rivals[0])
        return sum(await asyncio.gather(*(work(each, clients[each.threaded], name) for each in workers)), [])

    clients = {each.threaded: connect(each, port) for each in (BY_ID["lock-tasks"], BY_ID["lock-threads"])}
    await report_and_wait("ready")
    await report_and_wait(await asyncio.gather(*(compete(*lock) for lock in locks)))


async def hold(port, locks, lease, at_most=None):
    """Hold every lock. After a line of input, report what each holder knows."""

    async def enter(subject, name):
        reasons = []
        lock = subject.create(
            connect(subject, port),
            name,
            lease,
            at_most=at_most,
            on_lost=lambda _, e: reasons.append(e.reason),
        )
        return await Holder(subject, lock).entered(), reasons

    async def leave(holder, reasons):
        held = holder.trusts_lease()
        while not reasons:
            await asyncio.sleep(0.01)
        try:
            await holder.leave()
        except LockLostError:
            return held, reasons, True
        return held, reasons, False

    holders = [await enter(*lock) for lock in locks]
    await report_and_wait("ready")
    await report_and_wait(await asyncio.gather(*(leave(*each) for each in holders)))


async def wait(port, locks, lease):
    """Queue for every lock."""
    for subject, name in locks:
        client = connect(subject, port)
        _kept.append(Holder(subject, subject.create(client, name, lease)))
        while not stats(client)["queued_now"]:
            await asyncio.sleep(0.002)
    await report_and_wait("ready")


def stop_after_calls(port, locks, *arguments):
    """Report the ID of a new process for each lock, which stops after one call: see stopping.py."""
    print(json.dumps("ready"), flush=True)
    pids = [fork_call(subject, connect(subject, port), port, name, *arguments) for subject, name in locks]
    print(json.dumps(pids), flush=True)
    sys.stdin.readline()  # until then, a process that has exited stays a zombie


def end_without_release(port, locks):
    [(subject, name)] = locks
    lock = subject.create(connect(subject, port), name)
    _kept.append(lock)
    assert lock.acquire() if subject.threaded else asyncio.run(lock.acquire())


def end_in_block(port, locks):
    [(subject, name)] = locks
    lock = subject.create(connect(subject, port), name)

    async def start_holder():
        _kept.append(await Holder(subject, lock).entered())

    if subject.threaded:
        subject.call(lock, lambda handle: sys.exit())
    else:
        asyncio.run(start_holder())


def end_while_waiting(port, locks):
    [(subject, name)] = locks

    async def start_waiter():
        client = connect(subject, port)
        _kept.append(Holder(subject, subject.create(client, name)))
        while not stats(client)["queued_now"]:
            await asyncio.sleep(0.002)

    asyncio.run(start_waiter())


def fork_in_block(port, locks):
    """The child holds nothing, cannot re-enter or release its parent's hold, and can use other locks."""
    [(subject, name)] = locks
    client, parent = connect(subject, port), os.getpid()
    warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)

    def can_lock(kind, client, name):
        async def in_task():
            await start_block(kind, lock)

        lock = kind.create(client, name, blocking_timeout=0)
        try:
            kind.call(lock, id) if kind.threaded else asyncio.run(in_task())
        except LockNotAcquiredError:
            return False
        return True

    def body(handle):
        if child := os.fork():
            assert os.waitpid(child, 0)[1] == 0
            assert handle is None or handle.is_locked()
            return
        assert handle is None or not handle.is_locked()
        assert stats(client)["held_now"] == 0
        assert can_lock(subject, client, name) == (subject.side == "read")
        assert can_lock(subject, client, f"{name}-child")
        gc.collect()
        for rival in subject.rivals:
            assert not can_lock(rival, connect(rival, port), name)
        if not subject.threaded:
            os._exit(0)  # asyncio does not support returning to the parent's loop

    async def in_task():
        await start_block(subject, lock, body)

    lock = subject.create(client, name)
    try:
        subject.call(lock, body) if subject.threaded else asyncio.run(in_task())
    except LockError:
        if os.getpid() == parent:
            raise


def main():
    program, port, locks, *arguments = json.loads(sys.argv[1])
    logging.getLogger("aioredlock_c").setLevel(logging.ERROR)  # losses and missing releases are intended
    result = globals()[program](port, [(BY_ID[subject], name) for subject, name in locks], *arguments)
    if asyncio.iscoroutine(result):
        asyncio.run(result)
