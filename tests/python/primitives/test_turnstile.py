"""The readers of an event loop share the keys that they wait for: the turn, and the key that a plain lock has."""

import asyncio

import pytest
from support.contending import LONG, is_free, queued
from support.waiting import aeventually

from aioredlock_c import ReadWriteLock, RLock
from aioredlock_c._primitives.read_write.holds import ReaderHold
from aioredlock_c._primitives.read_write.turnstile import Place


class Readers:
    """Readers of one client, each of which can be stopped just before it joins the set of readers."""

    def __init__(self, monkeypatch):
        self.waits = 0  # how often a reader has begun to wait for the turn or the writer's key
        self.stopped = []  # an event for each reader that was stopped, which lets it continue
        self._to_stop = 0
        wait, enter = Place.wait, ReaderHold.enter

        def counting_wait(place):
            self.waits += 1
            return wait(place)

        async def stopping_enter(hold, *arguments):
            if len(self.stopped) < self._to_stop:
                self.stopped.append(resume := asyncio.Event())
                await resume.wait()
            return await enter(hold, *arguments)

        monkeypatch.setattr(Place, "wait", counting_wait)
        monkeypatch.setattr(ReaderHold, "enter", stopping_enter)

    async def start(self, lock, waits):
        """Return the task of a new reader, once that waits for the turn (1) or for the writer's key (2)."""
        expected, task = self.waits + waits, asyncio.create_task(lock.read.acquire())
        await aeventually(lambda: self.waits >= expected)
        return task

    async def stop_after(self, release, count):
        """Call `release`, and return when the next `count` readers are stopped."""
        self._to_stop = count
        await release()
        await aeventually(lambda: len(self.stopped) == count)


@pytest.fixture
def readers(monkeypatch):
    return Readers(monkeypatch)


async def release(*tasks):
    for task in tasks:
        await (await task).release()


def test_a_reader_enters_between_two_plain_locks(aio, key, readers):
    """Otherwise plain locks that follow each other would keep it waiting forever."""

    async def main(client):
        async with RLock(aio.client(), key, lease=LONG):
            reader = await readers.start(ReadWriteLock(client, key, lease=LONG), waits=2)
            await queued(aio, key)
            later = asyncio.create_task(RLock(aio.client(), key, lease=LONG).acquire())
            await aeventually(lambda: aio.admin.llen(f"{key}:arl-queue") == 2)
        await aeventually(reader.done, what="the reader has lost its place")
        await release(reader, later)

    aio.run(main)


@pytest.mark.mutual_exclusion
def test_a_reader_waits_again_if_the_key_is_taken_before_it_has_entered(aio, key, readers):
    async def main(client):
        first = await RLock(aio.client(), key, lease=LONG).acquire()
        reader = await readers.start(ReadWriteLock(client, key, lease=LONG), waits=2)
        await readers.stop_after(first.release, 1)
        aio.admin.delete(key)
        async with RLock(aio.client(), key, lease=LONG):
            readers.stopped[0].set()
            await aeventually(lambda: reader.done() or readers.waits >= 4)
            assert not reader.done()
        await release(reader)

    aio.run(main)


def test_the_last_of_the_readers_that_share_the_turn_releases_it(aio, key, readers, caplog):
    """The reader that has acquired it enters first, and a later reader is already waiting for the next turn."""

    async def main(client):
        lock, other = (ReadWriteLock(each, key, lease=LONG) for each in (client, aio.client()))
        writing = await other.write.acquire()
        first, second = [await readers.start(lock, waits=1) for _ in range(2)]
        await readers.stop_after(writing.release, 2)
        turn = aio.admin.get(f"{key}:arl-turn")
        async with RLock(aio.client(), key, lease=LONG):
            later = await readers.start(lock, waits=1)
        readers.stopped[0].set()
        await first
        assert aio.admin.get(f"{key}:arl-turn") == turn
        readers.stopped[1].set()
        await asyncio.gather(second, later)
        assert aio.admin.scard(f"{key}:arl-readers") == 3
        await release(first, second, later)
        assert await is_free(other.write)

    aio.run(main)
    assert f"{key!r} was garbage collected" not in caplog.text
