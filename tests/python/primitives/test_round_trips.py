"""The round trips of an uncontended acquire."""

import asyncio

import pytest
import redis.asyncio

from aioredlock_c import MultiLock, ReadWriteLock, RLock, aclose


class Counter:
    """A proxy on the test's own loop. A write that follows a reply begins a round trip."""

    def __init__(self, port):
        self.port, self.trips, self.replied, self.tasks = port, 0, True, []

    async def serve(self, reader, writer):
        self.tasks.append(asyncio.current_task())
        replies, requests = await asyncio.open_connection("127.0.0.1", self.port)
        await asyncio.gather(self.pump(reader, requests, False), self.pump(replies, writer, True))

    async def pump(self, source, sink, is_reply):
        while data := await source.read(1 << 20):
            self.trips += self.replied and not is_reply
            self.replied = is_reply
            sink.write(data)
        sink.close()


@pytest.mark.wall_clock
def test_round_trips_to_enter(run, any_server, key):
    async def main():
        counter, trips = Counter(any_server.port), {}
        async with await asyncio.start_server(counter.serve, "127.0.0.1", 0) as proxy:
            async with redis.asyncio.Redis(
                host="127.0.0.1", port=proxy.sockets[0].getsockname()[1]
            ) as client:
                both = ReadWriteLock(client, key)
                locks = [
                    RLock(client, key),
                    MultiLock(client, [f"{key}{n}" for n in range(100)]),
                    both.read,
                    both.write,
                ]
                for lock in locks * 2:  # the first time connects and loads the scripts
                    counter.trips = 0
                    async with lock, lock:
                        trips[lock] = counter.trips
                await aclose(client)
            await asyncio.gather(*counter.tasks)
        assert list(trips.values()) == [1, 2, 2, 3]

    run(main)
