"""A finalizer may use a lock in the middle of another lock's operation. Each test forces one such moment.

The tests of crashes run in a child process, in which `-X dev` overwrites freed memory.
"""

from __future__ import annotations

import asyncio
import gc
import sys

import pytest
from session.forgotten_task import ForgottenTask
from support.losing import LONG_LEASE, skip_time
from support.programs import run_clean
from support.scripted_server import GOOD, ScriptedServer
from support.waiting import HANG_TIMEOUT, aeventually, other_tasks_ended

from aioredlock_c import Lock, ReadWriteLock, _core
from aioredlock_c._primitives import sender
from aioredlock_c._session.session import Session

pytestmark = pytest.mark.portable
needs_collecting_allocations = pytest.mark.skipif(
    sys.version_info >= (3, 12), reason="from Python 3.12 on, an allocation does not run the collector"
)

PRELUDE = """
import asyncio, gc, sys
import redis.asyncio
from aioredlock_c import Lock, _core, aclose
from session.forgotten_task import ForgottenTask

host, port, key = sys.argv[1], int(sys.argv[2]), sys.argv[3]

def call_with_collection(function, finalizer):
    '''Call a C function, whose first allocation of a container starts a collection that calls `finalizer`.'''
    callers = []

    class Garbage:
        def __del__(self):
            callers.append(sys._getframe(1).f_code.co_name)
            finalizer()

    gc.disable()
    garbage = Garbage()
    garbage.cycle = garbage
    del garbage
    lists = [[] for _ in range(2000)]  # exceeds the threshold, and uses up CPython's spare lists
    gc.enable()
    result = function()
    assert callers == ["call_with_collection"], f"the collector did not run in C code: {callers}"
    return result
"""


def reported_errors():
    """Return a list of the exceptions that the running loop's exception handler gets from now on."""
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context["exception"]))
    return errors


RELEASE_DURING_DELIVERY = """
async def main():
    client, lost = redis.asyncio.Redis(host=host, port=port), asyncio.Queue()
    task = await ForgottenTask.inside(Lock(client, key, timeout=3600))
    expired = Lock(client, f"{key}-expired", timeout=60, on_lost=lambda lock, _: lost.put_nowait(lock))
    await expired.acquire()
    _core._skip(60)
    assert not call_with_collection(expired.is_locked, task.destroy)
    assert await lost.get() is expired
    await aclose(client)
    assert lost.empty()

asyncio.run(main())
"""


@needs_collecting_allocations
def test_a_release_during_the_delivery_of_events_does_not_crash(any_server, key):
    """The release delivers the pending events itself, and frees their list."""
    run_clean(PRELUDE + RELEASE_DURING_DELIVERY, *any_server.address, key, allows_losses=True)
    any_server.admin().delete(f"{key}-expired")


def test_a_release_while_the_timer_is_set_does_not_lose_the_timer(run, any_server, key, monkeypatch):
    """The release needs an early timer for its reply. If a later one replaced that, deadlines would be missed."""
    lost = []

    async def main(client):
        task = await ForgottenTask.inside(Lock(client, key, timeout=LONG_LEASE))
        session = _core._session_of(client.connection_pool)
        skip_time(LONG_LEASE)  # the timer fires, and is set for the distant close of the idle session
        monkeypatch.setattr(Session, "_arm", task.destroyed_before(Session._arm))
        await aeventually(lambda: not any_server.admin().exists(key) and not session._is_busy())
        skip_time(HANG_TIMEOUT)  # the early timer is due

        lock = Lock(client, key, timeout=LONG_LEASE, on_lost=lambda *_: lost.append(True))
        await lock.acquire()
        any_server.admin().delete(key)
        skip_time(LONG_LEASE)
        await aeventually(lambda: lost, what="no timer has reported the end of the lease")

    run(main, any_server, socket_timeout=HANG_TIMEOUT)


CLOSE_DURING_ERROR_REPLY = """
from aioredlock_c._session.session import Session

async def main():
    def close_first(session, text, on_error_reply=Session._on_error_reply):
        closing.close()  # as when its task is collected
        assert session._ended
        closed.set()
        return on_error_reply(session, text)

    async with redis.asyncio.RedisCluster(host=host, port=port, protocol=2) as client:
        lock = Lock(client, key, timeout=3600)
        await lock.acquire()
        Session._on_error_reply = close_first
        closing, closed = aclose(client), asyncio.Event()
        closing.send(None)  # releases the lock, and waits for the reply
        await closed.wait()

asyncio.run(main())
"""


def test_closing_the_connection_during_an_error_reply_does_not_crash(key):
    """The reply is a redirect, and the closed connection no longer has a command to redirect."""

    def answer(asked):
        host, port = node.host.encode(), node.port
        slots = b"*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n+%s\r\n:%d\r\n" % (host, port)
        replies = {**GOOD, "CLUSTER": slots, "RELEASE": b"-MOVED 1 %s:%d\r\n" % (host, port)}
        return replies.get(asked.verb, b"*0\r\n")

    with ScriptedServer(answer) as node:
        run_clean(PRELUDE + CLOSE_DURING_ERROR_REPLY, node.host, node.port, key)


CLOSE_BEFORE_TEXT_IS_COPIED = """
import functools
from aioredlock_c._session.session import Session

async def main():
    def record(session, text):
        texts.append((text, session._ended))
        return ""

    client, texts = redis.asyncio.Redis(host=host, port=port, protocol=2), []
    lock = Lock(client, key, timeout=3600)
    await lock.acquire()
    await asyncio.sleep(0)  # leaves the transport's callback
    session, closing, reply = lock._arl_hold.session, aclose(client), b"-ERR some text\\r\\n"
    closing.send(None)
    Session._on_error_reply = record
    session.get_buffer(-1)[: len(reply)] = reply
    call_with_collection(functools.partial(session.buffer_updated, len(reply)), closing.close)
    assert texts == [(b"ERR some text", True)], texts

asyncio.run(main())
"""


@needs_collecting_allocations
def test_the_text_of_a_reply_is_copied_before_a_finalizer_can_free_it(key):
    with ScriptedServer(lambda asked: GOOD[asked.verb]) as server:
        run_clean(PRELUDE + CLOSE_BEFORE_TEXT_IS_COPIED, server.host, server.port, key)


def test_the_exception_handler_gets_the_error_of_an_unreferenced_task(run, any_server, key):
    """From Python 3.12 on, the handler runs in the task's context, so the session must have left that context."""

    async def fail(client):
        async with Lock(client, key):
            raise ValueError

    async def main(client):
        errors = reported_errors()
        asyncio.create_task(fail(client))
        await other_tasks_ended()
        gc.collect()
        assert [type(error) for error in errors] == [ValueError]

    run(main, any_server)


def test_a_release_while_a_sender_starts_does_not_start_a_second_one(run, any_server, key, monkeypatch):
    """Two senders would send the same requests, and each would remove them from the queue."""

    async def main(client):
        errors = reported_errors()
        task = await ForgottenTask.inside(ReadWriteLock(client, key).read)
        await aeventually(lambda: len(asyncio.all_tasks()) == 2)  # the first sender has ended
        monkeypatch.setattr(sender, "start_task", task.destroyed_before(sender.start_task))
        async with ReadWriteLock(client, key).read:
            assert task.is_destroyed
        async with ReadWriteLock(client, key, blocking_timeout=HANG_TIMEOUT).write:
            assert errors == []

    run(main, any_server)


RENAME_DURING_ACQUIRE = """
async def main():
    def rename():
        lock.name = f"{key}-new"
        lock.name = f"{key}-newer"  # the lock remembers one previous name

    lock = Lock(redis.asyncio.Redis(host=host, port=port), f"{key}-old")  # no other object refers to this name
    async with Lock(lock.redis, key):  # only the first use of the class runs Python code
        pass
    await call_with_collection(lock.__aenter__, rename)
    assert lock._arl_hold.name == f"{key}-old"
    await lock.__aexit__(None, None, None)

asyncio.run(main())
"""


@needs_collecting_allocations
def test_renaming_a_lock_while_its_hold_is_allocated_does_not_crash(any_server, key):
    run_clean(PRELUDE + RENAME_DURING_ACQUIRE, *any_server.address, key)


LOSS_OF_NESTED_LOCKS = """
class CheckedLock(Lock):
    def __del__(self):
        assert not self.is_locked()  # makes the session handle the loss of every lock

async def main():
    client, nested = redis.asyncio.Redis(host=host, port=port), None
    for depth in range(100):  # up to Python 3.12, the limit is 50 levels
        nested = [Lock(client, f"{key}-{depth}", timeout=600), nested]
        await nested[0].acquire()
    nested = [CheckedLock(client, key, timeout=600), nested]  # a list frees its first item last
    await nested[0].acquire()
    _core._skip(600)
    del nested
    async with Lock(client, f"{key}-afterwards"):
        pass

asyncio.run(main())
"""


def test_the_loss_of_a_lock_that_is_about_to_be_freed_does_not_crash(any_server, key):
    """CPython postpones freeing a deeply nested object. A new reference to that object would free it twice."""
    run_clean(PRELUDE + LOSS_OF_NESTED_LOCKS, *any_server.address, key, allows_losses=True)
    any_server.admin().delete(*any_server.admin().keys(f"{key}*"))
