"""TLS: the lock connection verifies the certificate and the host name, with the client's settings."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from conftest import Run
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from support.clients import close_client, value_of
from support.exclusion import assert_owns
from support.programs import run_clean
from support.proxied import SLACK, connect_locks, cut_and_await
from support.proxy import Proxy
from support.servers import Server
from support.tls import NAME, authority, relay
from support.waiting import aeventually
from transport.test_clients import LIBRARIES, client_class, each_library, errors_of

from aioredlock_c import Redisson, aclose

ONCE = Retry(NoBackoff(), 0)

# TLS under a sanitizer is too slow for deadlines of a second.
pytestmark = [pytest.mark.portable, pytest.mark.exact]


@dataclass(frozen=True)
class Secure:
    """A TLS proxy, and the file of the authority that has issued its certificate."""

    proxy: Proxy
    authority: Path

    def by_arguments(self, library: str, host: str = NAME, **options: Any) -> Any:
        return client_class(library)(
            host=host,
            port=self.proxy.port,
            ssl=True,
            ssl_ca_certs=str(self.authority),
            ssl_check_hostname=True,
            **options,
        )

    def by_url(self, library: str, host: str = NAME) -> Any:
        scheme = "valkeys" if library == "valkey" else "rediss"
        options = f"ssl_ca_certs={self.authority}&ssl_check_hostname=True"
        return LIBRARIES[library].from_url(f"{scheme}://{host}:{self.proxy.port}/0?{options}")


@pytest.fixture(autouse=True)
def no_system_certificates(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Loading them for each connection can take longer than the timeouts of these tests."""
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing.pem"))


@pytest.fixture
def secure(any_server: Server, tmp_path: Path) -> Iterator[Secure]:
    proxy, authority = relay(any_server.host, any_server.port, tmp_path)
    with proxy:
        yield Secure(proxy, authority)


@each_library
@pytest.mark.parametrize("way", ["by_arguments", "by_url"])
@pytest.mark.usefixtures("no_concurrent_attempts")
def test_a_lock_over_tls(
    run: Run, any_server: Server, secure: Secure, key: str, library: str, way: str
) -> None:
    async def main() -> None:
        client = getattr(secure, way)(library)
        async with Redisson(client, key=key, ex=100) as lock:
            assert value_of(any_server, key) == lock.uuid()
            await lock.extend(600)
            assert 500 < lock.remaining() <= 600
        assert value_of(any_server, key) is None
        assert secure.proxy.opened == 1
        await close_client(client)

    run(main)


@each_library
@pytest.mark.parametrize("way", ["by_arguments", "by_url"])
@pytest.mark.wall_clock
def test_a_wrong_host_name_is_refused_at_once(
    run: Run, secure: Secure, key: str, library: str, way: str
) -> None:
    async def main() -> None:
        client = getattr(secure, way)(library, "127.0.0.1")
        begin = time.monotonic()
        with pytest.raises(errors_of(library).ConnectionError, match=key) as caught:
            await Redisson(client, key=key).acquire()
        assert time.monotonic() - begin < SLACK  # a retry would not help
        message = str(caught.value)  # aioredis and the oldest redis-py report only the error number
        assert "certificate verify failed" in message or message.endswith(" 1.")
        assert not secure.proxy.requests
        await close_client(client)

    run(main)


@each_library
def test_an_unknown_authority_is_refused(
    run: Run, secure: Secure, key: str, library: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    async def main() -> None:
        _, stranger = relay("127.0.0.1", 1, tmp_path_factory.mktemp("other"))
        client = secure.by_arguments(library)
        client.connection_pool.connection_kwargs["ssl_ca_certs"] = str(stranger)
        with pytest.raises(errors_of(library).ConnectionError, match=key):
            await Redisson(client, key=key).acquire()
        assert not secure.proxy.requests
        await close_client(client)

    run(main)


@each_library
def test_other_clients_still_verify_their_own_host_name(
    run: Run, secure: Secure, key: str, library: str
) -> None:
    """From redis-py 8.2 on, clients with equal TLS settings share one SSLContext."""

    async def main() -> None:
        client, other = secure.by_url(library), secure.by_url(library, "127.0.0.1")
        async with Redisson(client, key=key):
            with pytest.raises(errors_of(library).ConnectionError):
                await other.ping()
        await close_client(client)
        await close_client(other)

    run(main)


def test_a_server_without_tls_receives_no_plain_text(
    run: Run, any_server: Server, secure: Secure, key: str
) -> None:
    async def main() -> None:
        with Proxy(any_server.host, any_server.port) as plain:
            client = Secure(plain, secure.authority).by_arguments(
                "redis", socket_timeout=0.5, socket_connect_timeout=0.5, retry=ONCE
            )
            with pytest.raises(errors_of("redis").RedisError, match=key):
                await Redisson(client, key=key).acquire()
            assert not plain.requests
            await close_client(client)

    run(main)


@pytest.mark.usefixtures("no_concurrent_attempts")
def test_many_locks_in_one_write(run: Run, any_server: Server, secure: Secure, key: str) -> None:
    async def main() -> None:
        client = secure.by_arguments("redis")
        locks = [Redisson(client, key=f"{key}-{number}", ex=100) for number in range(500)]
        assert all(await asyncio.gather(*(lock.acquire() for lock in locks)))
        assert all(lock.is_locked() for lock in locks)
        await asyncio.gather(*(lock.release() for lock in locks))
        assert secure.proxy.opened == 1
        await close_client(client)

    run(main)


@pytest.mark.parametrize("fin", [False, True], ids=["rst", "fin"])
@pytest.mark.wall_clock
@pytest.mark.slow
def test_a_lease_survives_disconnects(
    run: Run, any_server: Server, secure: Secure, key: str, fin: bool
) -> None:
    async def main() -> None:
        client = secure.by_arguments("redis")
        lock = Redisson(client, key=key, ex=1)
        assert await lock.acquire()
        for _ in range(3):
            await cut_and_await(secure.proxy, fin)
            await asyncio.sleep(0.4)
            assert_owns(lock, value_of(any_server, key))
        await lock.release()
        await close_client(client)

    run(main)


@pytest.mark.wall_clock
@pytest.mark.slow
def test_an_unresponsive_server_raises(run: Run, secure: Secure, key: str) -> None:
    async def main() -> None:
        errors = errors_of("redis")
        client = secure.by_arguments("redis", socket_timeout=0.3, socket_connect_timeout=0.3, retry=ONCE)
        await connect_locks(client)
        secure.proxy.swallow = True
        begin = time.monotonic()
        with pytest.raises((errors.ConnectionError, errors.TimeoutError), match=key):
            await Redisson(client, key=key).acquire()
        assert time.monotonic() - begin < 1.4 + SLACK  # one reply and two connection attempts time out
        await close_client(client)

    run(main)


PROGRAM = """
import asyncio, logging, sys
from pathlib import Path
from aioredlock_c import Redisson
from support.clients import close_client
from support.tls import relay
from transport.test_tls import Secure

host, port, key, kind, directory, held = sys.argv[1], int(sys.argv[2]), *sys.argv[3:]
logging.disable(logging.WARNING)  # "was never released"

async def main(secure):
    client = secure.by_arguments("redis")
    async with Redisson(client, key=key):
        pass
    if held == "held":
        globals()["kept"] = Redisson(client, key=key)
        assert await kept.acquire()
    if held == "silent":
        secure.proxy.swallow = True
    await close_client(client)

proxy, authority = relay(host, port, Path(directory))
with proxy:
    if kind == "uvloop":
        import uvloop
        uvloop.run(main(Secure(proxy, authority)))
    else:
        asyncio.run(main(Secure(proxy, authority)))
"""


@pytest.mark.slow
@pytest.mark.parametrize("held", ["idle", "held", "silent"])
@pytest.mark.wall_clock
def test_the_end_of_the_loop_leaves_nothing_open(
    any_server: Server, key: str, loop_kind: str, tmp_path: Path, held: str
) -> None:
    begin = time.monotonic()
    run_clean(PROGRAM, any_server.host, any_server.port, key, loop_kind, tmp_path, held)
    assert time.monotonic() - begin < 15
    assert value_of(any_server, key) is None


@pytest.mark.slow
@pytest.mark.wall_clock
def test_a_blocked_loop_keeps_its_lock(run: Run, any_server: Server, secure: Secure, key: str) -> None:
    async def main() -> None:
        client = secure.by_arguments("redis")
        async with Redisson(client, key=key, ex=1) as lock:
            time.sleep(4)
            assert_owns(lock, value_of(any_server, key))
        await close_client(client)

    run(main)


def test_a_connection_that_is_dropped_in_the_handshake_is_retried(any_server, key, tmp_path, monkeypatch):
    transport = asyncio.sslproto._SSLProtocolTransport

    def abort(self, original=transport.abort):
        if self._ssl_protocol is None:
            raise AttributeError("as in CPython 3.11.2")
        original(self)

    monkeypatch.setattr(transport, "abort", abort)
    context, path = authority(tmp_path)
    dropped = []

    async def drop(reader, writer):
        with contextlib.closing(writer):
            dropped.append(await reader.read(1))

    async def main():
        async with await asyncio.start_server(drop, any_server.host, 0, ssl=context) as listener:
            port = listener.sockets[0].getsockname()[1]
            client = client_class("redis")(host=NAME, port=port, ssl=True, ssl_ca_certs=str(path))
            waiter = asyncio.ensure_future(Redisson(client, key=key, retry_count=None).acquire())
            await aeventually(lambda: len(dropped) > 2 or waiter.done(), 30)
            assert waiter.cancel(), waiter.exception()
            await aclose(client)

    asyncio.run(main())
