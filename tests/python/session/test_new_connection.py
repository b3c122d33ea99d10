"""The probe of a new connection checks that locks can be renewed and released, and whether there is a queue."""

from __future__ import annotations

import asyncio
import threading
import time

import pytest
import redis.exceptions
from conftest import Run, keys_left
from redis.crc import key_slot
from support.clients import Client, client_of
from support.proxied import proxy_before, via
from support.scripted_server import CLOSE, GOOD, Asked, ScriptedServer
from support.servers import Server, found_binaries, running_server
from support.waiting import EVENT_TIMEOUT

from aioredlock_c import Lock, Redisson, Relay
from aioredlock_c._keys import queue_key

NO_LUA = b"-ERR Could not find scripting engine 'lua'\r\n"


@pytest.mark.parametrize("keep", [-1, None], ids=["before", "after"])
def test_a_disconnect_at_any_step_of_the_probe_leaves_no_key(
    run: Run, any_server: Server, key: str, keep: int | None
) -> None:
    async def main() -> None:
        with proxy_before(any_server) as proxy:
            async with via(proxy) as client, Redisson(client, key=key):
                asked = [request.verb for request in proxy.requests]
            for place, verb in enumerate(asked[: asked.index("TRY")]):
                if verb == "SUBSCRIBE" and keep is None:
                    continue  # the reply is a push, which the proxy does not match to the command
                cut = proxy.cut_at(verb, keep, skip=asked[:place].count(verb))
                async with via(proxy) as client, Redisson(client, key=key):
                    assert cut.done.is_set()
                assert proxy.requests[-1].verb == "LEAVE"  # the next connection still uses the queue
                assert not keys_left(any_server, key)

    run(main)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_a_late_error_that_the_library_ignores_is_no_refusal(run: Run, key: str) -> None:
    """Before Redis 7.2, CLIENT SETINFO fails. The reply arrives while the loop is blocked beyond the timeout."""
    is_blocked = threading.Event()

    def block() -> None:
        is_blocked.set()
        time.sleep(0.6)

    async def main() -> None:
        def script(asked: Asked) -> object:
            if asked.verb != "CLIENT":
                return GOOD[asked.verb]
            if not is_blocked.is_set():
                loop.call_soon_threadsafe(
                    loop.call_later, 0.05, block
                )  # once the library waits for the reply
                is_blocked.wait()
            return b"-ERR unknown subcommand 'SETINFO'. Try CLIENT HELP.\r\n"

        loop = asyncio.get_running_loop()
        with ScriptedServer(script) as server:
            del server.greetings["CLIENT"]
            async with Client(host=server.host, port=server.port, socket_timeout=0.5) as client:
                async with Redisson(client, key=key, blocking_timeout=30) as lock:
                    assert lock is not None and lock.is_locked()

    run(main)


def test_a_refusal_is_raised_while_the_application_handles_a_timeout(run: Run, key: str) -> None:
    async def main() -> None:
        with ScriptedServer(lambda asked: None, first=[b"-DENIED protected mode\r\n", CLOSE]) as server:
            async with Client(host=server.host, port=server.port) as client:
                with pytest.raises(redis.exceptions.RedisError, match="DENIED"):
                    await Lock(client, key).acquire()

    try:
        raise TimeoutError
    except TimeoutError:
        run(main)


@pytest.mark.parametrize("first", [b"-LOADING Redis is loading\r\n", None], ids=["loading", "silence"])
@pytest.mark.wall_clock
def test_the_probe_is_repeated_if_the_server_is_not_ready(run: Run, key: str, first: object) -> None:
    def script(asked: Asked) -> object:
        if asked.verb != "PROBE":
            return GOOD[asked.verb]
        return first if len(server.of("PROBE")) == 1 else b":0\r\n"

    async def main() -> None:
        async with via(server, socket_timeout=0.2) as client, Redisson(client, key=key, retry_count=None):
            pass
        assert server.of("LEAVE")

    with ScriptedServer(script, queue=True) as server:
        del server.greetings["PROBE"]
        run(main)


@pytest.mark.parametrize("hello", [CLOSE, b"-ERR unknown command\r\n"], ids=["disconnect", "error"])
def test_a_server_without_resp3_gets_no_queue(run: Run, key: str, hello: object) -> None:
    async def main() -> None:
        with ScriptedServer(lambda asked: GOOD[asked.verb], queue=True) as server:
            server.greetings["HELLO"] = [hello]
            async with via(server) as client, Redisson(client, key=key):
                pass
            assert server.of("RELEASE") and not server.of("LEAVE")

    run(main)


@pytest.mark.parametrize("relayed", [False, True])
def test_no_lock_is_acquired_on_a_server_that_cannot_renew(run: Run, key: str, relayed: bool) -> None:
    """With this setting, Redis 6 replicates the text of scripts, and rejects a write after PTTL."""
    if "redis6" not in found_binaries():
        pytest.skip("needs Redis 6")

    async def main(client: Client) -> None:
        lock = Redisson(Relay(client.execute_command) if relayed else client, key=key)
        with pytest.raises(redis.exceptions.ResponseError, match=f"{key}.*lua-replicate-commands to yes"):
            await lock.acquire()
        assert not keys_left(server, key)

    with running_server("redis6", "--lua-replicate-commands", "no") as server:
        run(main, server)


def test_no_lock_is_acquired_on_a_server_without_lua(run: Run, key: str) -> None:
    async def main() -> None:
        with ScriptedServer(lambda asked: GOOD[asked.verb]) as server:
            server.greetings["PROBE"] = NO_LUA
            async with via(server) as client:
                with pytest.raises(redis.exceptions.ResponseError, match=f"{key}.*lua module"):
                    await Redisson(client, key=key).acquire()
            assert not server.of("TRY")

    run(main)


def test_each_acquire_fails_on_a_loop_that_refuses_set_protocol(any_server, key, monkeypatch):
    """The transports of rloop do that."""
    transport_class = asyncio.selector_events._SelectorSocketTransport
    refused, accept = [], transport_class.set_protocol

    def set_protocol(transport, protocol):
        if not isinstance(protocol, asyncio.StreamReaderProtocol):
            refused.append(transport)
            raise NotImplementedError("set_protocol")
        accept(transport, protocol)

    async def main():
        async with client_of(any_server) as client:
            for _ in range(2):
                with pytest.raises(NotImplementedError, match="set_protocol"):
                    await asyncio.wait_for(Lock(client, key).acquire(), EVENT_TIMEOUT)
        assert refused and all(transport.is_closing() for transport in refused)

    monkeypatch.setattr(transport_class, "set_protocol", set_protocol)
    asyncio.run(main())


@pytest.mark.parametrize("name", ["a", "a{b}", "{}a", "a}", "a}b{c}", "{a", "a{}{b}", "{{a}}"])
def test_a_queue_is_in_the_slot_of_its_lock(name: str) -> None:
    waiters = queue_key(name, cluster=True)
    assert key_slot(waiters.encode()) == key_slot(name.encode())
    assert (waiters == name) is (name in ("a}", "{}a", "a{}{b}"))  # no other name has the same slot
    assert queue_key(name, cluster=False) == f"{name}:arl-queue"
