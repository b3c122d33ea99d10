"""Error replies and invalid replies raise the library's own exception, which names the key and shows no password."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import importlib
import logging
import os
import time
from pathlib import Path
from typing import Any

import psutil
import pytest
import redis.asyncio
import redis.exceptions
from conftest import Run
from redis.asyncio.retry import Retry
from redis.backoff import ConstantBackoff, NoBackoff
from support.clients import client_of, close_client, on_server, value_of
from support.exclusion import assert_exclusive
from support.programs import run_clean
from support.proxied import SLACK
from support.scripted_server import CLOSE, GOOD, RESET, Asked, Drip, Pause, ScriptedServer
from support.servers import Server, free_port, running_server
from support.waiting import HANG_TIMEOUT, aeventually
from transport.test_clients import LIBRARIES, PASSWORD, client_class, each_library, errors_of, tcp

from aioredlock_c import LockNotOwnedError, Redisson

ONCE = Retry(NoBackoff(), 0)


def client_to(server: ScriptedServer, **options: Any) -> Any:
    options = {"socket_timeout": 0.4, "retry": ONCE, "password": PASSWORD, **options}
    return redis.asyncio.Redis(host=server.host, port=server.port, **options)


def check_text(error: BaseException, key: str) -> None:
    shown = f"{error!s} {error!r} {error.args!r}"
    assert key in str(error)
    assert PASSWORD not in shown


# ---- no connection ----


def few_retries(library: str) -> dict[str, Any]:
    """Return the options of a client with one immediate retry. The newest redis-py has ten, with growing delays."""
    if library == "aioredis":
        return {}
    retry = importlib.import_module(f"{library}.asyncio.retry").Retry
    return {"retry": retry(importlib.import_module(f"{library}.backoff").NoBackoff(), 1)}


def _no_connection(library: str, server: Server) -> dict[str, tuple[Any, tuple[str, ...]]]:
    quick = few_retries(library)

    def make(**options: Any) -> Any:
        return client_class(library)(**options, **quick)

    auth = ("AuthenticationError", "ResponseError") if library == "aioredis" else ("AuthenticationError",)
    wrong = {"username": "nobody", "password": PASSWORD}
    return {
        "nothing listens": (make(host=server.host, port=free_port()), ("ConnectionError",)),
        "no socket file": (make(unix_socket_path=f"{server.unix_path}-not"), ("ConnectionError",)),
        "wrong password": (tcp(library, server, **wrong), auth),
        "wrong password, unix": (make(unix_socket_path=server.unix_path, **wrong), ("ConnectionError",)),
        "wrong database": (tcp(library, server, db=9999, password=None), ("ResponseError",)),
        "unknown name": (make(host="no-such-host.invalid", port=6379), ("ConnectionError",)),
    }


NOWHERE = Server("", "127.0.0.1", 1, Path("/nowhere"), None)  # type: ignore[arg-type]
CASES = list(_no_connection(next(iter(LIBRARIES)), NOWHERE))


@pytest.mark.portable
@each_library
@pytest.mark.parametrize("case", CASES)
@pytest.mark.wall_clock
def test_no_connection(run: Run, any_server: Server, key: str, library: str, case: str) -> None:
    async def main() -> None:
        client, names = _no_connection(library, any_server)[case]
        errors = errors_of(library)
        classes = tuple(getattr(errors, name) for name in names)
        begin = time.monotonic()
        with pytest.raises(classes) as caught:
            await Redisson(client, key=key).acquire()
        check_text(caught.value, key)
        assert type(caught.value).__module__.startswith(f"{library}.")
        assert time.monotonic() - begin < 1 + SLACK
        with pytest.raises(classes):
            async with Redisson(client, key=key):
                pytest.fail("entered")
        await close_client(client)

    run(main)


FAILING = """
import asyncio, sys
from pathlib import Path
from aioredlock_c import Redisson
from support.clients import close_client
from support.servers import Server
from transport.test_server_errors import _no_connection

host, port, directory, library, kind = sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]), *sys.argv[4:]

async def main():
    asyncio.get_running_loop().slow_callback_duration = 10
    cases = _no_connection(library, Server("", host, port, directory, None))
    for name, (client, _) in cases.items():
        try:
            await asyncio.wait_for(Redisson(client, key="k").acquire(), 2)
        except Exception:
            print(name)
        await close_client(client)

if kind == "uvloop":
    import uvloop
    uvloop.run(main())
else:
    asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.portable
@each_library
@pytest.mark.wall_clock
def test_no_connection_leaves_nothing_open(any_server: Server, library: str, loop_kind: str) -> None:
    arguments = (any_server.host, any_server.port, any_server.directory, library, loop_kind)
    assert run_clean(FAILING, *arguments).split("\n")[:-1] == CASES


def test_an_error_of_the_credential_provider_reaches_the_caller(
    run: Run, any_server: Server, key: str
) -> None:
    class Vault(redis.CredentialProvider):
        def get_credentials(self) -> tuple[str, str]:
            raise PermissionError("the vault is closed")

        async def get_credentials_async(self) -> tuple[str, str]:
            raise PermissionError("the vault is closed")

    async def main() -> None:
        client = redis.asyncio.Redis(
            host=any_server.host, port=any_server.port, credential_provider=Vault(), retry=ONCE
        )
        with pytest.raises(Exception, match="the vault is closed"):
            await Redisson(client, key=key).acquire()
        await close_client(client)

    run(main)


# ---- real servers that reject commands ----


def test_out_of_memory_fails_only_an_acquire(run: Run, server: Server, key: str) -> None:
    async def main() -> None:
        async with client_of(server, retry=ONCE) as client:
            held = Redisson(client, key=f"{key}-held")
            assert await held.acquire()
            server.admin().config_set("maxmemory", 1)
            try:
                expected = getattr(redis.exceptions, "OutOfMemoryError", redis.exceptions.ResponseError)
                with pytest.raises(expected) as caught:
                    await Redisson(client, key=key).acquire()
                check_text(caught.value, key)
                await held.extend(20)
                await held.release()
            finally:
                server.admin().config_set("maxmemory", 0)

    run(main)


def test_a_replica_is_read_only(run: Run, any_server: Server, other_server: Server, key: str) -> None:
    async def main() -> None:
        async with client_of(any_server, retry=ONCE) as client:
            held = Redisson(client, key=f"{key}-held")
            assert await held.acquire()
            any_server.admin().replicaof(other_server.host, other_server.port)
            try:
                with pytest.raises(redis.exceptions.ReadOnlyError) as caught:
                    await Redisson(client, key=key).acquire()
                check_text(caught.value, key)
            finally:
                any_server.admin().replicaof("NO", "ONE")
            with contextlib.suppress(LockNotOwnedError):  # the replica may have been emptied meanwhile
                await held.release()

    run(main)


@pytest.mark.parametrize("denied", ["set", "eval"])
def test_a_missing_permission(run: Run, server: Server, key: str, denied: str) -> None:
    allowed = [
        f"+{name}" for name in "set get del pexpire pttl eval evalsha".split() if not name.startswith(denied)
    ]
    admin = server.admin()
    admin.acl_setuser("ann", enabled=True, passwords=[f"+{PASSWORD}"], keys=["redisson:*"], commands=allowed)

    async def main() -> None:
        async with client_of(server, username="ann", password=PASSWORD) as client:
            with pytest.raises(redis.exceptions.NoPermissionError) as caught:
                await Redisson(client, key=key, ex=1).acquire()
            check_text(caught.value, key)

    try:
        run(main)
        admin.delete(on_server(key))
    finally:
        admin.acl_deluser("ann")


def test_too_many_clients(run: Run, any_server: Server, key: str) -> None:
    with running_server(any_server.kind) as server:
        server.admin().config_set("maxclients", 1)

        async def main() -> None:
            async with client_of(server, retry=ONCE) as client:
                # If the server disconnects before the library has written, the library reports only that.
                message = "max number of clients|Connection lost"
                with pytest.raises(redis.exceptions.ConnectionError, match=message) as caught:
                    await Redisson(client, key=key).acquire()
                check_text(caught.value, key)
                server.admin().config_set("maxclients", 100)
                async with Redisson(client, key=key) as lock:
                    assert lock.is_locked()
            server.admin().config_set("maxclients", 1)

        run(main)


def test_flushed_scripts_are_sent_again(run: Run, server: Server, key: str) -> None:
    async def main() -> None:
        async with client_of(server) as client:
            for _ in range(2):
                lock = Redisson(client, key=key)
                assert await lock.acquire()
                server.admin().script_flush()
                await lock.extend(30)
                assert server.admin().pttl(on_server(key)) > 25_000
                server.admin().script_flush()
                await lock.release()
                assert value_of(server, key) is None

    run(main)


# ---- scripted replies: errors ----

ERRORS = {
    "WRONGTYPE Operation against a key holding the wrong kind of value": "ResponseError",
    "READONLY You can't write against a read only replica.": "ReadOnlyError",
    "OOM command not allowed when used memory > 'maxmemory'.": "OutOfMemoryError",
    "NOPERM this user has no permissions to run the 'set' command": "NoPermissionError",
    "LOADING Redis is loading the dataset in memory": "BusyLoadingError",
    "MOVED 3999 127.0.0.1:6381": "MovedError",
    "ASK 3999 127.0.0.1:6381": "AskError",
    "CLUSTERDOWN The cluster is down": "ClusterDownError",
    "NOAUTH Authentication required.": "AuthenticationError",
    "BUSY Redis is busy running a script": "ResponseError",
    "ERR max number of clients reached": "ConnectionError",
    "ERR unknown command 'SET'": "ResponseError",
    "SURPRISE nobody has heard of": "ResponseError",
    "MOVED": "ResponseError",
    "": "ResponseError",
}
CALLS = {"acquire": "TRY", "release": "RELEASE", "extend": "RENEW"}


@pytest.mark.parametrize("call", list(CALLS))
@pytest.mark.wall_clock
def test_an_error_reply(run: Run, key: str, call: str) -> None:
    async def one(text: str) -> None:
        erring = True

        def script(asked: Asked) -> bytes:
            return f"-{text}\r\n".encode() if erring and asked.verb == CALLS[call] else GOOD[asked.verb]

        expected = getattr(redis.exceptions, ERRORS[text], redis.exceptions.ResponseError)
        if text.startswith("WRONGTYPE") and call in ("release", "extend"):
            expected = LockNotOwnedError  # another type in its place is certainly not our token
        with ScriptedServer(script) as server:
            client = client_to(server, socket_timeout=1)
            lock = Redisson(client, key=key, ex=30)
            if call in ("release", "extend"):
                assert await lock.acquire()
            # After these errors the session reconnects, which may still be in progress when the call times out.
            reconnecting = (
                redis.exceptions.ConnectionError if text.startswith(("READONLY", "NOAUTH")) else expected
            )
            with pytest.raises((expected, reconnecting)) as caught:
                await (lock.extend(40) if call == "extend" else getattr(lock, call)())
            check_text(caught.value, key)
            erring = False
            again = Redisson(client, key=f"{key}-2")  # the client still works
            assert await again.acquire() is True
            await again.release()
            if lock.is_locked():
                await lock.release()
            await close_client(client)

    async def main() -> None:
        await asyncio.gather(*map(one, ERRORS))

    run(main)


def test_an_error_fails_every_waiter_of_the_key_and_no_other(run: Run, key: str) -> None:
    def script(asked: Asked) -> object:
        if asked.verb == "TRY" and asked.words[1].endswith(b"-bad"):
            return [Pause(0.05), b"-NOPERM command not allowed\r\n"]
        return GOOD[asked.verb]

    async def main() -> None:
        with ScriptedServer(script) as server:
            client = client_to(server, socket_timeout=HANG_TIMEOUT)
            bad = [Redisson(client, key=f"{key}-bad", retry_count=None).acquire() for _ in range(10)]
            good = Redisson(client, key=f"{key}-good")
            results = await asyncio.gather(*bad, good.acquire(), return_exceptions=True)
            assert results.pop() is True
            assert all(isinstance(error, redis.exceptions.ResponseError) for error in results)
            # Each waiter has its own exception, because a traceback belongs to one task.
            assert len({id(error) for error in results}) == 10
            await good.release()
            await close_client(client)

    run(main)


@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_rejected_renewal_is_retried(run: Run, key: str, caplog: pytest.LogCaptureFixture) -> None:
    left = 3

    def script(asked: Asked) -> bytes:
        nonlocal left
        if asked.verb == "RENEW" and left:
            left -= 1
            return b"-LOADING Redis is loading the dataset in memory\r\n"
        return GOOD[asked.verb]

    async def main() -> None:
        nonlocal left
        left = 3
        with ScriptedServer(script) as server:
            client = client_to(server)
            async with Redisson(client, key=key, ex=1.5) as lock:
                await aeventually(lambda: len(server.of("RENEW")) >= 5, 4)
                assert lock.is_locked()
            await close_client(client)

    run(main)
    assert "lost" not in caplog.text


# ---- scripted replies: invalid ones ----

FLOOD = 1 << 20
HOSTILE: dict[str, object] = {
    "garbage": b"\x00\xffHTTP/1.1 400 Bad Request\r\n\r\n",
    "a line without an end": [b"+" + b"x" * FLOOD for _ in range(16)],
    "an error without an end": [b"-ERR " + b"x" * FLOOD for _ in range(16)],
    "a huge bulk": [b"$1073741824\r\n"] + [b"x" * FLOOD for _ in range(16)],
    "a huge array": b"*1000000\r\n" + b":1\r\n" * 100_000,
    "deep arrays": b"*1\r\n" * 1000,
    "a negative length": b"$-5\r\n",
    "a length that overflows": b"$99999999999999999999999\r\n",
    "a reply of another kind": b"*2\r\n:1\r\n:2\r\n",
    "a push": b">2\r\n$7\r\nmessage\r\n$1\r\nx\r\n",
    "half a reply and close": [b"+O", CLOSE],
    "half a reply and reset": [b"+O", RESET],
    "close": CLOSE,
    "reset": RESET,
    "silence": None,
    "half a reply and silence": b"+O",
}
UNANSWERED = ["a push", "silence", "half a reply and silence"]  # only a timeout can end these
ANSWERED = [name for name in HOSTILE if name not in UNANSWERED]

FAILURES = (redis.exceptions.ConnectionError, redis.exceptions.TimeoutError, redis.exceptions.ResponseError)


def hostile(name: str, always: bool) -> ScriptedServer:
    """Return a server that sends this reply to the first TRY, or to each. A RENEW then finds no key."""
    bad = 0

    def script(asked: Asked) -> object:
        nonlocal bad
        if asked.verb == "TRY" and (always or not bad):
            bad += 1
            return HOSTILE[name]
        return b":0\r\n" if asked.verb == "RENEW" else GOOD[asked.verb]

    return ScriptedServer(script)


async def check_hostile_reply(name: str, always: bool, key: str) -> None:
    """Check an acquire. A missing reply costs the whole timeout; any other fault causes a reconnect at once."""
    # A connection takes three handshakes here, which must fit into the timeout on a busy machine too.
    if name in ANSWERED:
        options, limit = {"socket_timeout": 30}, 20.0
    elif always:
        options, limit = {"socket_timeout": 1}, 1.5 + SLACK
    else:
        options, limit = {"socket_timeout": 1, "retry": Retry(ConstantBackoff(20), 1)}, 20.0
    with hostile(name, always) as server:
        client = client_to(server, **options)
        lock = Redisson(client, key=f"{key}-{name}")
        begin = time.monotonic()
        try:
            assert await lock.acquire() is True
            assert_exclusive(not always, f"{name} was taken for a grant")
        except FAILURES as error:
            assert always, name
            check_text(error, lock.key)
        else:
            await lock.release()
        assert time.monotonic() - begin < limit, name
        assert server.of("TRY")
        await close_client(client)


@pytest.mark.parametrize("always", [False, True], ids=["once", "always"])
@pytest.mark.parametrize(
    "names",
    [
        *(pytest.param(ANSWERED[first::3], id=str(first)) for first in range(3)),
        pytest.param(UNANSWERED, id="unanswered", marks=pytest.mark.wall_clock),
    ],
)
def test_a_hostile_reply(run: Run, key: str, always: bool, names: list[str]) -> None:
    """Several servers run concurrently, to save time."""

    async def main() -> None:
        await asyncio.gather(*(check_hostile_reply(name, always, key) for name in names))

    run(main)


@pytest.mark.wall_clock
@pytest.mark.exact
@pytest.mark.slow
def test_floods_leave_no_memory_behind(run: Run, key: str) -> None:
    floods = [value for name, value in HOSTILE.items() if "end" in name or "huge" in name]

    def script(asked: Asked) -> object:
        if asked.verb == "TRY":
            return floods[len(server.asked) % len(floods)]
        return b":0\r\n" if asked.verb == "RENEW" else GOOD[asked.verb]

    async def rounds(count: int) -> None:
        for _ in range(count):
            client = client_to(server, socket_timeout=0.1)
            with pytest.raises(redis.exceptions.RedisError):
                await Redisson(client, key=key).acquire()
            await close_client(client)

    async def main() -> None:
        await rounds(4)  # each flood
        process = psutil.Process(os.getpid())
        before, files = process.memory_info().rss, process.num_fds()
        await rounds(8)
        assert process.memory_info().rss - before < 8 << 20
        gc.collect()  # the pools of redis-py 8 are cycles, and while they live our connections are open
        await aeventually(lambda: process.num_fds() <= files + 4)

    with ScriptedServer(script) as server:
        run(main)


@pytest.mark.usefixtures("no_concurrent_attempts")
def test_one_byte_at_a_time(run: Run, key: str) -> None:
    async def main() -> None:
        with ScriptedServer(lambda asked: [Drip(GOOD[asked.verb])]) as server:
            client = client_to(server, socket_timeout=HANG_TIMEOUT)
            async with Redisson(client, key=key, ex=100) as lock:
                await lock.extend(300)
            assert server.opened == 1
            await close_client(client)

    run(main)


@pytest.mark.parametrize(
    "unsolicited", [b"+OK\r\n", b":1\r\n", b"$-1\r\n", b"-ERR go away\r\n", b"*0\r\n", b"\x01"]
)
@pytest.mark.usefixtures("no_concurrent_attempts")
def test_an_unsolicited_reply_causes_a_reconnect(run: Run, key: str, unsolicited: bytes) -> None:
    """Otherwise each later reply would be matched to the wrong command."""

    async def main() -> None:
        with ScriptedServer(lambda asked: GOOD[asked.verb]) as server:
            client = client_to(server, socket_timeout=HANG_TIMEOUT)
            async with Redisson(client, key=key, ex=100) as lock:
                server.say(unsolicited)
                await aeventually(lambda: server.opened == 2)
                await aeventually(lambda: server.live == 1)
                assert lock.is_locked()
                await lock.extend(200)
            assert server.opened == 2
            await close_client(client)

    run(main)


@pytest.mark.usefixtures("no_concurrent_attempts")
def test_the_text_of_an_unsolicited_error_is_logged(
    run: Run, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        with ScriptedServer(lambda asked: GOOD[asked.verb]) as server:
            client = client_to(server, socket_timeout=HANG_TIMEOUT)
            async with Redisson(client, key=key, ex=100):
                server.say(b"-ERR you idled for too long\r\n")
                await aeventually(lambda: server.opened == 2)
            await close_client(client)

    with caplog.at_level(logging.WARNING, "aioredlock_c"):
        run(main)
    assert "you idled for too long" in caplog.text
    assert PASSWORD not in caplog.text


@pytest.mark.parametrize(
    "first", [b"-ERR max number of clients reached\r\n", b"-DENIED running in protected mode\r\n"]
)
@pytest.mark.wall_clock
def test_an_error_before_the_first_command(run: Run, key: str, first: bytes) -> None:
    async def main() -> None:
        with ScriptedServer(lambda asked: GOOD[asked.verb], first=[first, CLOSE]) as server:
            client = client_to(server)
            begin = time.monotonic()
            with pytest.raises((redis.exceptions.ConnectionError, redis.exceptions.ResponseError)) as caught:
                await Redisson(client, key=key).acquire()
            check_text(caught.value, key)
            assert time.monotonic() - begin < 0.1 + SLACK
            await close_client(client)

    run(main)


@pytest.mark.wall_clock
def test_an_extra_reply_in_the_handshake_is_an_error(run: Run, key: str) -> None:
    """It would otherwise be mistaken for the reply to the first lock command."""

    async def main() -> None:
        with ScriptedServer(lambda asked: GOOD[asked.verb], more=b"+OK\r\n") as server:
            client = client_to(server)
            with pytest.raises(redis.exceptions.RedisError) as caught:
                await Redisson(client, key=key).acquire()
            check_text(caught.value, key)
            assert not server.of("TRY")
            await close_client(client)

    run(main)


def test_a_key_of_another_type_is_lost_not_taken(run: Run, server: Server, key: str) -> None:
    async def main() -> None:
        async with client_of(server) as client:
            lock = Redisson(client, key=key, ex=20)
            assert await lock.acquire()
            server.admin().delete(on_server(key))
            server.admin().rpush(on_server(key), "x")
            with pytest.raises(LockNotOwnedError):
                await lock.extend(30)
            assert not lock.is_locked()
            assert await Redisson(client, key=key).acquire(blocking=False) is False
            assert server.admin().type(on_server(key)) == "list"
            server.admin().delete(on_server(key))

    run(main)
