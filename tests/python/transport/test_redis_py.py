"""The private names of the client libraries and of asyncio still mean what the adapters assume."""

import asyncio
import gc
import importlib
import inspect
import weakref

import pytest
import redis
from support.client_kinds import close, kinds
from support.waiting import aeventually, iterations

from aioredlock_c._clients import connections, overrides, redis_py, retries
from aioredlock_c._compat.event_loop import unread_data
from aioredlock_c._transport.direct import DirectRoute

each_kind = pytest.mark.parametrize("kind", kinds("tcp"), ids=str)


def test_a_reset_before_the_session_has_the_socket_is_not_logged(run, any_server, monkeypatch, caplog):
    """The protocol's _closed. Without its finalizer, this is as if the collector had finalized the future first."""
    monkeypatch.setattr(asyncio.StreamReaderProtocol, "__del__", lambda self: None)

    async def main():
        client = redis.asyncio.Redis(host=any_server.host, port=any_server.port)
        link = await DirectRoute(client.connection_pool).connect()
        link.transport.get_protocol().connection_lost(ConnectionResetError("reset during the probe"))
        link.transport.abort()
        del link
        await iterations(3)
        gc.collect()

    run(main)
    assert "never retrieved" not in caplog.text


@each_kind
def test_socket_and_parser(run, any_server, kind):
    """_connect, _reader, _writer, _sock, _parser, and the parser's _reader and _buffer."""

    async def main():
        client = kind.client_class(host=any_server.host, port=any_server.port)
        route = DirectRoute(client.connection_pool)
        connection = route.make_connection()
        assert type(connections.error_parser(connection)("NOSCRIPT no")).__name__ == "NoScriptError"
        if kind.is_sync:
            connection.connect()
            with connections.detach_socket(connection) as sock:
                connection.disconnect()
                sock.sendall(b"PING\r\n")
                assert sock.recv(100) == b"+PONG\r\n"
        else:
            await connection.connect()
            reader, writer = connections.streams_of(connection)
            assert connection.arl_handshake.streams == [(reader, writer)]
            assert not connections.parser_has_data(connection)
            writer.write(b"PING\r\n" * 2)
            await aeventually(lambda: unread_data(reader) == b"+PONG\r\n" * 2)
            await connection.read_response()
            assert unread_data(reader) or connections.parser_has_data(connection)
            await connection.disconnect()
        await close(client)

    run(main)


@each_kind
def test_tls_hooks(kind):
    """_connection_arguments and _wrap_socket_with_ssl. test_addresses.py tests their effect, if they exist."""
    if kind.library == "aioredis" or (kind.library == "redis" and redis.VERSION < (5, 1)):
        pytest.skip("this library version connects by name")
    connection = importlib.import_module(kind.module).SSLConnection
    assert hasattr(connection, "_wrap_socket_with_ssl" if kind.is_sync else "_connection_arguments")


@pytest.mark.parametrize("library", ["redis", "valkey"])
def test_retry_policy(library):
    """_retries, _backoff, _base and _cap."""
    module = pytest.importorskip(library)
    retry = module.retry.Retry(module.backoff.FullJitterBackoff(cap=3, base=1), 2)
    assert (retries.retry_count(retry), retries.retry_budget(retry)) == (2, 5)
    connection, failures = DirectRoute(module.ConnectionPool(retry=retry)).make_connection(), []

    def fail():
        raise module.ConnectionError

    with pytest.raises(module.ConnectionError):
        connection.retry.call_with_retry(fail, failures.append)
    assert len(failures) == 1


def test_force_master_ip():
    if "force_master_ip" not in inspect.signature(redis.Sentinel).parameters:
        pytest.skip("this library version has no such argument")
    assert redis_py.forced_primary_host(redis.Sentinel([], force_master_ip="primary")) == "primary"


def test_execute_command(any_server):
    for method in overrides.execute_methods(redis.Redis):
        assert method(any_server.admin(), "ECHO", "text") == "text"


@each_kind
def test_connections_share_one_subclass_and_have_no_patched_methods(kind, any_server):
    async def main():
        module, seen = importlib.import_module(kind.module), []

        class Custom(module.Connection):
            def send_packed_command(self, *arguments, **options):
                seen.append((type(self), {"_connect", "send_command", "read_response"} & set(vars(self))))
                return super().send_packed_command(*arguments, **options)

        for _ in range(2):
            pool = module.ConnectionPool(
                connection_class=Custom, host=any_server.host, port=any_server.port, db=1
            )
            (await DirectRoute(pool).connect()).transport.abort()
        assert seen and all(each == (seen[0][0], set()) for each in seen)

    asyncio.run(main())


def test_the_cache_does_not_keep_a_connection_class_alive():
    reference = weakref.ref(
        connections.connection_subclass(type("Custom", (redis.Connection,), {})).__bases__[1]
    )
    gc.collect()
    assert reference() is None
