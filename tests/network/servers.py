"""Servers and sentinels on the hosts of a test network."""

from __future__ import annotations

import tempfile
from contextlib import ExitStack
from pathlib import Path

import redis
from support.servers import MEMORY, found_binaries

from network.hosts import Host, Network
from network.jobs import SENTINEL_PORT, SERVER_PORT, SERVICE
from network.waiting import wait_until

# A server on a busy machine can be unresponsive for a second or two, which must not start a failover.
SENTINEL_CONFIG = f"""
sentinel monitor {SERVICE} {{primary}} {SERVER_PORT} 2
sentinel down-after-milliseconds {SERVICE} 3000
sentinel failover-timeout {SERVICE} 4000
"""
SERVER_CONFIG = """
save ""
repl-diskless-sync-delay 0
"""


class Servers:
    """The servers of one test.

    Attributes:
        hosts: The hosts that run a server.
        admins: A client for each host's server. It uses a Unix socket, so no partition affects it.
    """

    def __init__(self, network: Network, log_directory: Path) -> None:
        self._network, self._log_directory = network, log_directory
        self._resources = ExitStack()
        self._sentinels: list[redis.Redis] = []
        self.hosts: list[Host] = []
        self.admins: dict[Host, redis.Redis] = {}

    def start_single(self) -> Host:
        """Start one server on a new host."""
        return self._add_server(SERVER_CONFIG)

    def start_with_sentinels(self) -> None:
        """Start a primary and two replicas on three new hosts, with a sentinel on each."""
        primary = self._add_server(SERVER_CONFIG)
        for _ in range(2):
            self._add_server(f"{SERVER_CONFIG}replicaof {primary.address} {SERVER_PORT}\n")
        # A sentinel that does not find the replicas at its start looks again only ten seconds later.
        wait_until(self._replicas_follow_one_primary, "the replicas are online")
        config = SENTINEL_CONFIG.format(primary=primary.address)
        self._sentinels = [self._start(host, SENTINEL_PORT, config, "--sentinel") for host in self.hosts]
        self.wait_until_settled()

    def primaries(self) -> list[Host]:
        """Return the hosts whose server acts as a primary. A split brain has two."""
        return [host for host in self.hosts if self.admins[host].info("replication")["role"] == "master"]

    def wait_until_settled(self) -> None:
        wait_until(
            lambda: self._replicas_follow_one_primary() and self._sentinels_agree(),
            "all servers and sentinels agree on one primary",
        )

    def close(self) -> None:
        self._resources.close()

    def _replicas_follow_one_primary(self) -> bool:
        states = [admin.info("replication") for admin in self.admins.values()]
        followed = [state["master_host"] for state in states if state.get("master_link_status") == "up"]
        return any(followed == [primary.address] * (len(self.hosts) - 1) for primary in self.primaries())

    def _sentinels_agree(self) -> bool:
        primaries = [host.address for host in self.primaries()]
        views = [sentinel.sentinel_master(SERVICE) for sentinel in self._sentinels]
        return all(
            [view["ip"]] == primaries
            and view["flags"] == "master"
            and view["num-slaves"] == view["num-other-sentinels"] == 2
            for view in views
        )

    def _add_server(self, config: str) -> Host:
        host = self._network.add_host()
        self.hosts.append(host)
        self.admins[host] = self._start(host, SERVER_PORT, config)
        return host

    def _start(self, host: Host, port: int, config: str, *options: str) -> redis.Redis:
        # A sentinel blocks while it writes its configuration, which takes long on a busy disk.
        temporary = tempfile.TemporaryDirectory(prefix="arl-", dir=MEMORY, ignore_cleanup_errors=True)
        directory = Path(self._resources.enter_context(temporary))
        config_file, socket = directory / "conf", directory / "socket"
        config_file.write_text(config)
        program = next(iter(found_binaries().values()))
        host.start(
            *(program, config_file, *options),
            *("--bind", host.address, "--port", port, "--protected-mode", "no"),
            *("--unixsocket", socket, "--dir", directory),
            *("--logfile", self._log_directory / f"server-{host.address}-{port}.log"),
        )
        wait_until(socket.exists, f"the server at {host.address}:{port} has started")
        return self._resources.enter_context(redis.Redis(unix_socket_path=str(socket), decode_responses=True))
