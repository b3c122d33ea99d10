"""Where the servers of a round run, and the addresses and names by which clients find them."""

from __future__ import annotations

import itertools
from contextlib import ExitStack
from ipaddress import IPv4Address

from network.hosts import Loopback
from support.servers import Server, start_server

from chaos.clock import now
from chaos.recovery.clients import Address
from chaos.recovery.names import Names
from chaos.recovery.shapes import Shape

PORT = 6379
DNS_LAG = 3.0  # seconds until clients see the new address of a server's name

_numbers = itertools.count(1)  # concurrent rounds share the namespace, so no address or name is used twice


def _new_host() -> str:
    return str(IPv4Address("127.1.0.0") + next(_numbers))


def _new_name(prefix: str) -> str:
    return f"{prefix}-{next(_numbers)}.test"


class Site:
    """Servers on different ports of 127.0.0.1, for default clients. `stack` stops the servers."""

    password: str | None = None

    def __init__(self, stack: ExitStack, kind: str, shape: Shape) -> None:
        self._stack, self.kind, self.shape = stack, kind, shape

    def start(self, *options: str, **settings) -> Server:
        """Start a server. The arguments are those of `start_server`."""
        server = start_server(self.kind, *options, **settings)
        self._stack.callback(server.stop)
        return server

    def unplug(self, server: Server) -> None:
        """Prepare for a server to stop. If the shape drops packets, clients do not even see their connections close."""

    def plug_in(self, server: Server) -> None:
        """Undo `unplug`."""

    def advertise(self, servers: list[Server]) -> None:
        """Let the name that advised clients are given lead to these servers."""

    def is_dns_lagging(self) -> bool:
        return False


class Pods(Site):
    """Servers with a password, an IP address each and the same port, for advised clients.

    Attributes:
        entry: The address whose name leads to the advertised servers, without a lag.
    """

    password = "recovery-password"

    def __init__(self, stack: ExitStack, kind: str, shape: Shape, network: Loopback, names: Names) -> None:
        super().__init__(stack, kind, shape)
        self._network, self._names = network, names
        self._name_by_host: dict[str, str] = {}
        self._dns_lags_until = 0.0
        self.entry: Address = _new_name("entry"), PORT

    def start(self, *options: str, successor_of: Server | None = None, **settings) -> Server:
        """Start a server. A successor announces another server's name, which `claim_name` then passes to it."""
        host = _new_host()
        name = self._name_by_host[host] = self.name_of(successor_of) if successor_of else _new_name("node")
        if not successor_of:
            self._names.publish(name, [host])
        if self.kind != "redis6":  # which always connects from the address that it listens on
            options += "--bind-source-addr", host
        if "--sentinel" not in options:
            options += "--masterauth", self.password
        if "--cluster-enabled" in options:
            options += "--cluster-announce-ip", host
            if self.shape.has_names:
                options += (
                    "--cluster-announce-hostname",
                    name,
                    "--cluster-preferred-endpoint-type",
                    "hostname",
                )
        return super().start(*options, address=(host, PORT), password=self.password, **settings)

    def name_of(self, server: Server) -> str:
        return self._name_by_host[server.host]

    def claim_name(self, server: Server) -> None:
        """Let a server's name lead to its address after DNS_LAG."""
        if self.shape.has_names:
            self._dns_lags_until = now() + DNS_LAG
            self._names.publish(self.name_of(server), [server.host], self._dns_lags_until)

    def relocate(self, server: Server) -> None:
        """Give a stopped server a new address. It keeps its name and its files."""
        host = _new_host()
        self._name_by_host[host] = self.name_of(server)
        server.change_host(host)
        self.claim_name(server)

    def unplug(self, server: Server) -> None:
        if self.shape.drops:
            self._network.block(server.host)

    def plug_in(self, server: Server) -> None:
        if self.shape.drops:
            self._network.unblock(server.host)

    def advertise(self, servers: list[Server]) -> None:
        self._names.publish(self.entry[0], [server.host for server in servers])

    def is_dns_lagging(self) -> bool:
        return now() < self._dns_lags_until
