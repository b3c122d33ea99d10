"""A host name with several addresses: the address that worked last is tried first."""

from __future__ import annotations

import contextlib
import socket
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from conftest import Run
from support.client_kinds import Endpoints, Kind, kinds
from support.proxy import Proxy
from support.servers import Server
from support.tls import NAME, authority

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs a second loopback address")

OTHER_NAME = "not-in-the-certificate.test"


@dataclass
class Host:
    """Two proxies with the same port. The resolver returns the addresses of `listed`."""

    first: Proxy
    second: Proxy
    listed: list[Proxy]
    at: Endpoints
    kind: Kind

    async def lock(self, key: str, name: str = NAME, **options: Any) -> None:
        async with self.kind.opened(self.at, name, **options) as client:
            await self.kind.lock_once(client, key)


@pytest.fixture
def host(kind: Kind, any_server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Host]:
    if kind.topology == "tls":
        connection = sys.modules[kind.client_class.__module__].SSLConnection
        if not hasattr(connection, "_wrap_socket_with_ssl" if kind.is_sync else "_connection_arguments"):
            pytest.skip("this library version connects by name")
    context, ca_file = authority(tmp_path)
    tls = context if kind.topology == "tls" else None
    first, second = (Proxy(any_server.host, any_server.port, tls) for _ in range(2))
    listed, resolve = [first, second], socket.getaddrinfo

    def getaddrinfo(name: str, *rest: Any, **options: Any) -> Any:
        addresses = [proxy.host for proxy in listed] if name in (NAME, OTHER_NAME) else [name]
        return [info for address in addresses for info in resolve(address, *rest, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with first:
        second.host, second.port = "127.0.0.2", first.port
        with second:
            yield Host(first, second, listed, Endpoints(first.port, first.port, 0, 0, "", str(ca_file)), kind)


async def prefer_the_second(host: Host, key: str) -> None:
    host.first.refuse()
    await host.lock(key)
    host.first.accept()


@pytest.mark.parametrize("kind", kinds("tcp", "tls"), ids=str)
@pytest.mark.wall_clock
@pytest.mark.usefixtures("no_concurrent_attempts")
def test_the_last_working_address_is_preferred_while_it_is_listed(run: Run, host: Host, key: str) -> None:
    async def main() -> None:
        await prefer_the_second(host, key)
        await host.lock(key)
        assert not host.first.opened
        host.listed.remove(host.second)
        await host.lock(key)
        assert host.first.opened

    run(main)


@pytest.mark.parametrize("kind", kinds("tcp")[:2], ids=str)
@pytest.mark.parametrize("fault", ["refuses", "disconnects", "drops packets"])
def test_a_preferred_address_that_fails_is_abandoned(run: Run, host: Host, key: str, fault: str) -> None:
    async def main() -> None:
        await prefer_the_second(host, key)
        address = host.second.host, host.second.port
        with contextlib.ExitStack() as stack:
            if fault == "disconnects":
                closed = stack.enter_context(socket.socket())
                closed.bind((host.first.host, 0))
                host.second.retarget(*closed.getsockname())
            else:
                host.second.refuse()
            if fault == "drops packets":  # the kernel ignores connections once the backlog is full
                stack.enter_context(socket.create_server(address, backlog=0))
                stack.enter_context(socket.create_connection(address))
            await host.lock(key, socket_connect_timeout=50)
        assert host.first.opened

    run(main)


@pytest.mark.parametrize("kind", kinds("tls"), ids=str)
@pytest.mark.wall_clock
def test_a_later_address_does_not_hide_a_wrong_certificate(run: Run, host: Host, key: str) -> None:
    async def main() -> None:
        host.second.refuse()
        # The oldest redis-py reports only the error number.
        with pytest.raises(Exception, match="certificate verify failed|Error 1 "):
            await host.lock(key, OTHER_NAME)
        assert not host.first.requests

    run(main)
