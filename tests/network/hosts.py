"""Hosts in private network namespaces, joined by a bridge that can drop their packets.

The bridge has a namespace too, so no host has a route out and the system's own network is not changed. A namespace has
no name and exists only while its processes run. The kernel kills those when the test process exits, so even a crash
leaves neither behind.

`Loopback` is a single namespace that the test process enters itself, together with its servers and clients.

As a script, this file prints why the system cannot create such a network, or nothing if it can.
"""

from __future__ import annotations

import ctypes
import itertools
import os
import shutil
import subprocess
import sys
from collections.abc import Iterable
from contextlib import ExitStack, closing

PROGRAMS = "ip", "nft", "nsenter", "setpriv", "unshare"
KILLED_WITH_PARENT = "setpriv", "--pdeathsig", "KILL"
SUBNET = "192.0.2"  # reserved for documentation and tests by RFC 5737
LOSS_PERCENT = 2  # of the packets from and to a lossy host

RULES = f"""
table bridge faults {{
    set blocked {{ type ipv4_addr . ipv4_addr; }}
    set lossy {{ type ipv4_addr; }}
    chain forward {{
        type filter hook forward priority 0;
        ip saddr . ip daddr @blocked drop
        ip saddr @lossy numgen random mod 100 < {LOSS_PERCENT} drop
        ip daddr @lossy numgen random mod 100 < {LOSS_PERCENT} drop
    }}
}}
"""
LOOPBACK_RULES = """
table ip faults {
    set blocked { type ipv4_addr; }
    chain input {
        type filter hook input priority 0;
        ip saddr 127.0.0.1 ip daddr @blocked drop
        ip saddr @blocked ip daddr 127.0.0.1 drop
    }
}
"""


class NetworkError(Exception):
    """The system has refused to create or change the network."""


class Namespace:
    """A network namespace and the processes in it."""

    def __init__(self) -> None:
        if sys.platform != "linux" or os.geteuid() != 0:
            raise NetworkError("network namespaces need Linux and root")
        if missing := [program for program in PROGRAMS if not shutil.which(program)]:
            raise NetworkError(f"{', '.join(missing)} not found: install iproute2, nftables and util-linux")
        # This process keeps the namespace alive. It is still in the system's namespace until it has printed its line.
        command = [*KILLED_WITH_PARENT, "unshare", "--net", "sh", "-c", "echo ready && exec cat"]
        pipe = subprocess.PIPE
        owner = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)
        if owner.stdout.readline() != "ready\n":
            raise NetworkError(f"cannot create a network namespace: {owner.communicate()[1].strip()}")
        self.pid = owner.pid
        self._processes = [owner]
        self._prefix = [*KILLED_WITH_PARENT, "nsenter", f"--net=/proc/{owner.pid}/ns/net"]

    def run(self, command: str, stdin: str = "") -> None:
        """Run a command to its end. Its arguments are separated by spaces."""
        done = subprocess.run([*self._prefix, *command.split()], input=stdin, capture_output=True, text=True)
        if done.returncode:
            raise NetworkError(f"`{command}` failed: {done.stderr.strip()}")

    def start(self, *command: object, **options) -> subprocess.Popen:
        """Start a process that runs until the namespace is closed. The options are those of `Popen`."""
        self._processes.append(subprocess.Popen([*self._prefix, *map(str, command)], **options))
        return self._processes[-1]

    def close(self) -> None:
        for process in self._processes:
            with process:  # closes its pipes, and waits for it
                process.kill()


class Host(Namespace):
    """A namespace with one address on the bridge."""

    def __init__(self, address: str) -> None:
        super().__init__()
        self.address = address

    def __repr__(self) -> str:
        return self.address


class Network:
    """A bridge and its hosts. `close()` kills all their processes."""

    def __init__(self) -> None:
        self._numbers = itertools.count(1)
        with ExitStack() as namespaces:
            self._switch = namespaces.enter_context(closing(Namespace()))
            self._switch.run("ip link add bridge0 up type bridge")
            self._switch.run("nft --file -", stdin=RULES)
            self._namespaces = namespaces.pop_all()

    def add_host(self) -> Host:
        number = next(self._numbers)
        host = self._namespaces.enter_context(closing(Host(f"{SUBNET}.{number}")))
        self._switch.run(f"ip link add port{number} type veth peer name eth0 netns {host.pid}")
        self._switch.run(f"ip link set port{number} master bridge0 up")
        host.run(f"ip address add {host.address}/24 dev eth0")
        host.run("ip link set eth0 up")
        host.run("ip link set lo up")
        return host

    def make_lossy(self, host: Host) -> None:
        """Drop LOSS_PERCENT of the host's packets from now on, even after `heal()`."""
        self._switch.run(f"nft add element bridge faults lossy {{ {host.address} }}")

    def block(self, senders: Iterable[Host], receivers: Iterable[Host]) -> None:
        """Drop all packets in one direction. As in a real partition, the sender gets no error."""
        pairs = itertools.product(senders, receivers)
        elements = ", ".join(f"{sender.address} . {receiver.address}" for sender, receiver in pairs)
        self._switch.run(f"nft add element bridge faults blocked {{ {elements} }}")

    def partition(self, one_side: list[Host], other_side: list[Host]) -> None:
        """Drop all packets between two groups of hosts."""
        self.block(one_side, other_side)
        self.block(other_side, one_side)

    def heal(self) -> None:
        """Undo every `block()` and `partition()`."""
        self._switch.run("nft flush set bridge faults blocked")

    def close(self) -> None:
        self._namespaces.close()


class Loopback(Namespace):
    """A namespace with only the addresses 127.0.0.0/8. Clients connect from 127.0.0.1 unless they bind another one."""

    def enter(self) -> None:
        """Move the calling thread into the namespace for good, with all threads and processes that it starts later."""
        self.run("ip link set lo up")
        self.run("nft --file -", stdin=LOOPBACK_RULES)
        with open(f"/proc/{self.pid}/ns/net") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):  # os.setns needs Python 3.12
                raise NetworkError(f"cannot enter a network namespace: {os.strerror(ctypes.get_errno())}")

    def block(self, address: str) -> None:
        """Drop all packets between an address and 127.0.0.1."""
        self.run(f"nft add element ip faults blocked {{ {address} }}")

    def unblock(self, address: str) -> None:
        self.run(f"nft delete element ip faults blocked {{ {address} }}")


def find_obstacle() -> str:
    """Return why the system cannot create these networks, or an empty string if it can."""
    try:
        with closing(Network()) as network:
            network.add_host()
    except NetworkError as error:
        return str(error).splitlines()[0]
    return ""


if __name__ == "__main__" and (obstacle := find_obstacle()):
    print(obstacle)
