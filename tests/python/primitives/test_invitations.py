"""Readers in many processes enter together after a writer. Each client has a connection, as a process would."""

import asyncio
import contextlib
import functools

import pytest
import redis.asyncio
from conftest import keys_left
from support import fixtures
from support.clients import client_of
from support.clusters import call
from support.exclusion import assert_exclusive
from support.pages import acl_commands
from support.proxied import proxy_before, via
from support.servers import HOST
from support.waiting import aeventually

from aioredlock_c import Lock, ReadWriteLock, _keys, aclose, stats
from aioredlock_c._primitives.read_write.turnstile import Place

LEASE = 600  # seconds; a test would time out before a leaked key expires

cluster, own_server = fixtures.cluster, fixtures.own_server


class Fleet(contextlib.AsyncExitStack):
    """The users of one lock. `connect` returns the async context manager of a new client."""

    def __init__(self, name, connect):
        super().__init__()
        self._name, self._connect = name, connect

    async def _client(self, connect=None):
        client = await self.enter_async_context((connect or self._connect)())
        self.push_async_callback(aclose, client)
        return client

    async def _queued(self, client, lock):
        task = asyncio.create_task(lock.acquire())
        await aeventually(lambda: stats(client)["queued_now"])
        return task

    async def write(self):
        return await ReadWriteLock(await self._client(), self._name, lease=LEASE).write.acquire()

    async def queue(self, side, connect=None):
        """Return the task of an acquire, once that is in the queue."""
        client = await self._client(connect)
        return await self._queued(client, getattr(ReadWriteLock(client, self._name, lease=LEASE), side))

    async def queue_obstacle(self, is_cluster=False):
        """Queue a waiter that keeps the turn, so that only an invitation admits the readers behind it."""
        client = await self._client()
        turn = Lock(client, _keys.related_key(self._name, _keys.TURN, is_cluster), thread_local=False)
        return turn, await self._queued(client, turn)


async def release(*tasks):
    for task in tasks:
        await (await task).release()


async def check_readers_enter_together(fleet, is_cluster=False):
    async with await fleet.write():
        first = await fleet.queue("read")
        turn, has_turn = await fleet.queue_obstacle(is_cluster)
        writer, one, later_writer, two = [await fleet.queue(side) for side in ("write", "read") * 2]
    await asyncio.gather(first, one, two, has_turn)
    await turn.release()
    await release(first, one)
    assert_exclusive(not writer.done() and not later_writer.done())
    await release(two)
    await writer
    assert_exclusive(not later_writer.done())
    await release(writer, later_writer)


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("tail", ["", " with blanks 7", "\U0001f512"], ids=repr)
def test_waiting_readers_enter_together_and_writers_keep_their_order(run, server, key, tail):
    async def main():
        async with Fleet(key + tail, functools.partial(client_of, server)) as fleet:
            await check_readers_enter_together(fleet)

    run(main)


def test_invitations_need_only_the_documented_permissions(run, own_server):
    for command in acl_commands(cluster=False):
        call(own_server, *command.split())
    connect = functools.partial(client_of, own_server, username="locks", password="password")

    async def main():
        async with Fleet("nightly", connect) as fleet:
            await check_readers_enter_together(fleet)

    run(main)


@pytest.mark.slow
def test_readers_enter_together_on_a_cluster(run, cluster, key):
    if cluster.replica.kind == "redis6":
        pytest.skip("queues on a cluster need Redis 7")
    connect = functools.partial(redis.asyncio.RedisCluster, host=HOST, port=cluster.primaries[0].port)

    async def main():
        async with Fleet(key, connect) as fleet:
            await check_readers_enter_together(fleet, is_cluster=True)

    run(main)


@pytest.mark.mutual_exclusion
def test_a_reader_that_is_too_slow_for_its_invitation_keeps_its_place(run, any_server, key):
    async def main():
        async with Fleet(key, functools.partial(client_of, any_server)) as fleet:
            proxy = fleet.enter_context(proxy_before(any_server))
            async with await fleet.write():
                first, writer = await fleet.queue("read"), await fleet.queue("write")
                slow = await fleet.queue("read", functools.partial(via, proxy))
                later_writer = await fleet.queue("write")
                proxy.hold_replies, before = True, len(proxy.of("ENTER"))
            await release(first)
            async with await writer:
                proxy.hold_replies = False
                await aeventually(lambda: len(proxy.of("ENTER")) > before)
                assert_exclusive(not slow.done())
            await slow
            assert_exclusive(not later_writer.done())
            await release(slow, later_writer)

    run(main)


@pytest.mark.parametrize("round_trips", [0, 1])
def test_a_reader_that_is_cancelled_while_it_follows_an_invitation_leaves_nothing(
    run, any_server, key, round_trips
):
    """It is about to set its own key, or to join the set of readers."""

    async def main():
        async with Fleet(key, functools.partial(client_of, any_server)) as fleet:
            proxy = fleet.enter_context(proxy_before(any_server))
            async with await fleet.write():
                first = await fleet.queue("read")
                turn, has_turn = await fleet.queue_obstacle()
                invited = await fleet.queue("read", functools.partial(via, proxy))
                proxy.pause(after=round_trips)
            await aeventually(lambda: proxy.is_paused)
            invited.cancel()
            proxy.resume()
            await asyncio.wait([invited, has_turn])
            assert invited.cancelled()
            await release(first)
            await turn.release()
            await aeventually(lambda: not keys_left(any_server, key))

    run(main)


def test_a_signal_as_a_reader_gets_the_turn_reaches_the_reader_and_frees_the_turn(
    run, any_server, key, monkeypatch
):
    class HandlerError(Exception):
        pass

    def interrupt(_):
        raise HandlerError

    async def main():
        async with Fleet(key, functools.partial(client_of, any_server)) as fleet:
            async with await fleet.write():
                reader, writer = await fleet.queue("read"), await fleet.queue("write")
                monkeypatch.setattr(Place, "_share_key", interrupt)
            await asyncio.wait([reader])
            assert isinstance(reader.exception(), HandlerError)
            await release(writer)

    run(main)
