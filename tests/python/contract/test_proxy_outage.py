"""A proxy that stays connected while its server is down, and replies with errors, like Envoy and twemproxy."""

import asyncio
import contextlib

import pytest
import redis
from support.looped import command_of
from support.proxy import reply_length
from support.servers import HOST

from aioredlock_c._transport.resp import packed
from contract.scene import for_all_at_once, until

pytestmark = pytest.mark.slow
each_reply = pytest.mark.parametrize(
    "reply",
    ["upstream failure", "no upstream host", "ERR Connection refused", "ERR unknown", "ERR Invalid argument"],
)


class Envoy:
    """Has no Pub/Sub. During an `outage`, it fails each command, and `executes` it nevertheless if that is set."""

    def __init__(self, port):
        self.port, self.outage, self.executes, self.failed = port, None, False, 0
        self.writers = []

    async def serve(self, reader, writer):
        replies, upstream = await asyncio.open_connection(HOST, self.port)
        self.writers.append(writer)
        buffer = bytearray()
        with contextlib.suppress(OSError), contextlib.closing(upstream), contextlib.closing(writer):
            while data := await reader.read(65536):
                buffer += data
                while words := command_of(buffer):
                    writer.write(await self._answer(words, replies, upstream))

    async def _answer(self, words, replies, upstream):
        if words[0] in (b"HELLO", b"SUBSCRIBE", b"CLIENT"):
            return b"-ERR unknown command\r\n"
        outage, reply = self.outage, b""
        if outage is None or self.executes:
            upstream.write(packed(*words))
            while reply_length(reply) is None:
                reply += await replies.read(65536)
        self.failed += outage is not None
        return reply if outage is None else f"-{outage}\r\n".encode()

    async def fail(self, count):
        before = self.failed
        await until(lambda: self.failed >= before + count)


@contextlib.asynccontextmanager
async def behind_envoy(scene):
    envoy = Envoy(scene.port)
    async with await asyncio.start_server(envoy.serve, HOST, 0) as server:
        scene.client = scene.new_client(port=server.sockets[0].getsockname()[1], protocol=2)
        yield envoy
        await until(lambda: not scene.keys())
        for writer in envoy.writers:
            writer.close()


@each_reply
@pytest.mark.parametrize("is_connected", [False, True], ids=["new client", "connected client"])
@pytest.mark.parametrize("executes", [False, True], ids=["dropped", "executed"])
@for_all_at_once
async def test_an_acquire_waits_through_the_outage(scene, reply, is_connected, executes):
    async with behind_envoy(scene) as envoy:
        if is_connected:
            await scene.lock_once()
        envoy.outage, envoy.executes = reply, executes
        holder = scene.holder(lease=120)
        await envoy.fail(6)
        envoy.outage = None
        await asyncio.wait_for(holder.entered(), 30)  # long before a key that the proxy has set could expire
        await scene.assert_held()
        await holder.leave()


@each_reply
@for_all_at_once
async def test_a_holder_and_its_release_outlast_the_outage(scene, reply):
    async with behind_envoy(scene) as envoy:
        holder = await scene.holder(lease=6).entered()
        envoy.outage = reply
        await envoy.fail(1)
        leaving = asyncio.ensure_future(holder.leave())
        await envoy.fail(3)
        envoy.outage = None
        await leaving


@pytest.mark.parametrize("failing", ["a shard", "everything"])
@for_all_at_once
async def test_a_client_that_connects_during_an_outage_gets_its_queue(scene, failing):
    async def serve(reader, writer):
        """Forward Pub/Sub too. A command that fails is replaced, which keeps the replies in order."""
        replies, upstream = await asyncio.open_connection(HOST, scene.port)
        writers.append(writer)
        copying, buffer = asyncio.ensure_future(copy(replies, writer)), bytearray()
        with contextlib.suppress(OSError), contextlib.closing(upstream), contextlib.closing(writer):
            while data := await reader.read(65536):
                buffer += data
                while words := command_of(buffer):
                    has_key = words[0] in (b"EVAL", b"EVALSHA", b"SET")
                    if is_down and (has_key or failing == "everything"):
                        failed.append(words)
                        words = ["EVAL", "return {err = ARGV[1]}", 0, "upstream failure"]
                    upstream.write(packed(*words))
        await copying

    async def copy(reader, writer):
        with contextlib.suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    is_down, failed, writers = True, [], []
    async with await asyncio.start_server(serve, HOST, 0) as server:
        scene.client = scene.new_client(port=server.sockets[0].getsockname()[1], protocol=2)
        rival, holder = await scene.rival().entered(), scene.holder()
        await until(lambda: len(failed) >= 20)
        is_down = False
        await scene.queued(holder)
        await rival.leave()
        await holder.entered()
        await holder.leave()
        await until(lambda: not scene.keys())
        for writer in writers:
            writer.close()


@each_reply
@for_all_at_once
async def test_a_limited_wait_raises_the_proxys_error(scene, reply):
    async with behind_envoy(scene) as envoy:
        envoy.outage = reply
        with pytest.raises(redis.ResponseError, match=reply.removeprefix("ERR ")) as raised:
            await scene.lock_once(blocking_timeout=0.2)
        assert "permission" not in str(raised.value)
        envoy.outage = None
        await scene.lock_once()
