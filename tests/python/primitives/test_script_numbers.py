"""No script passes a Lua number to a command, because Redis 7.2.0 to 7.2.4 write some of them as 1e+8."""

import asyncio
import contextlib
import hashlib

import pytest
import redis.asyncio
from support.servers import running_server
from support.waiting import aeventually

from aioredlock_c import Lock, ReadWriteLock, Semaphore, protect_locks, stats
from aioredlock_c._transport.resp import packed

# Records each command that a script runs, and those among them that have a number as an argument.
RECORDER = b"""\
local real = redis
local function recording(call)
  return function(...)
    real.call('SADD', 'commands', (...))
    for _, word in ipairs({...}) do
      if type(word) == 'number' then real.call('SADD', 'with numbers', table.concat({...}, ' ')) end
    end
    return call(...)
  end
end
local redis = {call = recording(real.call), pcall = recording(real.pcall), error_reply = real.error_reply}
"""


@contextlib.asynccontextmanager
async def recording_proxy(server):
    """Yield a port at which every script runs behind RECORDER."""
    digests, connections = {}, []

    async def forward_commands(reader, writer):
        while header := await reader.readline():
            words = []
            for _ in range(int(header[1:])):
                words.append((await reader.readexactly(int((await reader.readline())[1:]) + 2))[:-2])
            if words[0] == b"EVAL":
                before, after = (hashlib.sha1(text).hexdigest() for text in (words[1], RECORDER + words[1]))
                digests[before.encode()], words[1] = after, RECORDER + words[1]
            elif words[0] == b"EVALSHA":
                words[1] = digests.get(words[1], words[1])
            writer.write(packed(*words))

    async def forward_replies(reader, writer):
        while data := await reader.read(65536):
            writer.write(data)

    async def accept(near_reader, near_writer):
        far_reader, far_writer = await asyncio.open_connection(server.host, server.port)
        connections.append((asyncio.create_task(forward_commands(near_reader, far_writer)), far_writer))
        connections.append((asyncio.create_task(forward_replies(far_reader, near_writer)), near_writer))

    listener = await asyncio.start_server(accept, server.host, 0)
    try:
        yield listener.sockets[0].getsockname()[1]
    finally:
        listener.close()
        for task, writer in connections:
            task.cancel()
            writer.close()
        await asyncio.gather(*(task for task, _ in connections), return_exceptions=True)


async def hand_over(held, wanted, waiting_client):
    await held.acquire()
    waiting = asyncio.ensure_future(wanted.acquire())
    await aeventually(lambda: stats(waiting_client)["queued_now"])
    await held.release()
    assert await waiting
    await wanted.release()


def test_every_argument_is_text(run, any_server):
    async def main():
        async with recording_proxy(server) as port:
            one, other, protected = (redis.asyncio.Redis(host=server.host, port=port) for _ in range(3))
            protect_locks(protected, replicas=0, grace=600)
            async with one, other, protected:
                with pytest.raises(redis.ResponseError, match="grace period"):
                    await Lock(protected, "protected").acquire(blocking=False)
                async with Lock(one, "job", timeout=100_000) as lock:
                    await lock.reacquire()
                    await lock.extend(100_000, replace_ttl=True)
                    await lock.fence()
                await hand_over(
                    Lock(one, "job"), Lock(other, "job", lease=100_000, thread_local=False), other
                )

                async with ReadWriteLock(one, "catalog").read:
                    assert not await ReadWriteLock(other, "catalog").write.acquire(blocking_timeout=0.2)

                semaphore = Semaphore(one, "api", 9)
                permits = [await semaphore.acquire() for _ in range(9)]
                waiting = asyncio.ensure_future(Semaphore(other, "api", 9).acquire())
                await aeventually(lambda: admin.exists("api:arl-line-9"))
                for permit in permits:
                    await permit.release()
                await (await waiting).release()

    with running_server(any_server.kind) as server:
        admin = server.admin()
        run(main)
        assert admin.smembers("commands") >= {
            "PEXPIRE",
            "SET",
            "LREM",
            "ZADD",
            "ZRANGEBYSCORE",
            "SRANDMEMBER",
        }
        assert admin.smembers("with numbers") == set()
