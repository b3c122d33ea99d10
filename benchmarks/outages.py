"""Worker: the effect of outages on our lock and on redis-py's, which use the same servers at the same time.

Each kind of outage has its own servers, and all outages run concurrently. Clients connect by a host name, which this
process resolves itself so that it can fail or change.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

from support.servers import free_port

from benchmarks.server import encode_command, server_program

DURATION = 3.0  # seconds
RESTART_TIME = 0.3  # seconds
TIMEOUT = 1.0  # seconds; the socket timeouts of the clients
RECOVERY_TIMEOUT = 8.0  # seconds for which a call is awaited after the outage
LEASE = 10  # seconds
KINDS = ("aioredlock_c", "redis-py")

_hosts: dict[str, str | None] = {}  # the address of each host name, or None while its lookup fails
_look_up = socket.getaddrinfo


def look_up(host: Any, *rest: Any, **options: Any) -> Any:
    """Replace socket.getaddrinfo, so that it also resolves the names in `_hosts`."""
    address = _hosts.get(host, host)
    if address is None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    return _look_up(address, *rest, **options)


class Deployment:
    """A server that an outage can break. `data` makes it persistent, and `replica` adds one at 127.0.0.2."""

    def __init__(
        self, name: str, stack: contextlib.ExitStack, data: bool = False, replica: bool = False
    ) -> None:
        self.name, self._stack = name, stack
        self.port = free_port()
        self._data = data
        self._folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-outage-"))
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self.start("127.0.0.1")
        if replica:
            self.start("127.0.0.2", "--replicaof", "127.0.0.1", str(self.port))
            while "master_link_status:up" not in self.send("127.0.0.2", "INFO", "replication"):
                time.sleep(0.02)

    def start(self, address: str, *options: str) -> None:
        words = [server_program(), "--port", str(self.port), "--bind", address, "--dir", self._folder]
        words += [
            "--save",
            "",
            "--appendonly",
            "yes" if self._data else "no",
            "--appendfsync",
            "always",
            *options,
        ]
        process = subprocess.Popen([*words, "--lua-time-limit", "100"], stdout=subprocess.DEVNULL)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)
        self._running[address] = process
        _hosts[self.name] = _hosts.get(self.name, address)
        while not self.is_ready(address):
            if process.poll() is not None:
                raise RuntimeError(f"no server can be started at {address}:{self.port}")
            time.sleep(0.005)

    def is_ready(self, address: str) -> bool:
        """Return whether the server accepts commands: it is running, and neither loading its data nor BUSY."""
        with contextlib.suppress(OSError, RuntimeError):
            return bool(self.send(address, "PING"))
        return False

    def send(self, address: str, *words: str) -> str:
        """Send a command over a new connection, without retries. Raise RuntimeError for an error reply."""
        with socket.create_connection((address, self.port), timeout=5) as link, link.makefile("rb") as reader:
            link.sendall(encode_command(words))
            head = reader.readline().rstrip(b"\r\n").decode()
            if head.startswith("-"):
                raise RuntimeError(head)
            return reader.read(int(head[1:])).decode() if head.startswith("$") else head[1:]

    def signal(self, number: signal.Signals) -> None:
        os.kill(self._running["127.0.0.1"].pid, number)


# Each of these generators begins an outage, yields, and ends the outage.


def killed(deployment: Deployment) -> Iterator[None]:
    deployment.signal(signal.SIGKILL)
    yield
    deployment.start("127.0.0.1")


def unresponsive(deployment: Deployment) -> Iterator[None]:
    deployment.signal(signal.SIGSTOP)
    yield
    deployment.signal(signal.SIGCONT)


def dns_failure(deployment: Deployment) -> Iterator[None]:
    _hosts[deployment.name] = None
    for kind in "pubsub", "normal":
        deployment.send("127.0.0.1", "CLIENT", "KILL", "TYPE", kind)
    yield
    _hosts[deployment.name] = "127.0.0.1"


def busy(deployment: Deployment) -> Iterator[None]:
    link = socket.create_connection(("127.0.0.1", deployment.port))
    link.sendall(encode_command(["EVAL", "while true do end", "0"]))
    while deployment.is_ready("127.0.0.1"):
        pass
    yield
    deployment.send("127.0.0.1", "SCRIPT", "KILL")
    while not deployment.is_ready("127.0.0.1"):
        pass
    link.close()


def no_replicas(deployment: Deployment) -> Iterator[None]:
    deployment.send("127.0.0.1", "CONFIG", "SET", "min-replicas-to-write", "1")
    yield
    deployment.send("127.0.0.1", "CONFIG", "SET", "min-replicas-to-write", "0")


def promoted(deployment: Deployment) -> Iterator[None]:
    deployment.signal(signal.SIGKILL)
    yield
    deployment.send("127.0.0.2", "REPLICAOF", "NO", "ONE")
    _hosts[deployment.name] = "127.0.0.2"


OUTAGES: dict[str, tuple[Callable[[Deployment], Iterator[None]], float, dict[str, bool]]] = {
    "killed, 3 s": (killed, DURATION, {"data": True}),
    "restarted with its data": (killed, RESTART_TIME, {"data": True}),
    "restarted without its data": (killed, RESTART_TIME, {}),
    "unresponsive, 3 s": (unresponsive, DURATION, {}),
    "DNS failure, 3 s": (dns_failure, DURATION, {}),
    "BUSY, 3 s": (busy, DURATION, {}),
    "NOREPLICAS, 3 s": (no_replicas, DURATION, {}),
    "a replica is promoted after 3 s": (promoted, DURATION, {"replica": True}),
}


def lock_of(kind: str, client: Any, name: str, **options: Any) -> Any:
    if kind == "redis-py":
        return client.lock(name, timeout=LEASE, **options)
    return importlib.import_module("aioredlock_c").Lock(client, name, **options)


async def outcome(call: Any) -> tuple[float, str]:
    """Await a call. Return the time at which it ended, and the name of its exception if it raised one."""
    try:
        await asyncio.wait_for(call, DURATION + RECOVERY_TIMEOUT)
    except Exception as error:
        return time.monotonic(), type(error).__name__
    return time.monotonic(), ""


async def observe(
    kind: str,
    deployment: Deployment,
    ready: asyncio.Future[None],
    began: asyncio.Event,
    over: asyncio.Future[float],
) -> tuple[str, str, str]:
    """Describe what an outage does to a non-blocking acquire, a waiter and a holder of one kind of lock."""
    from redis.asyncio import Redis

    client: Any = Redis(
        host=deployment.name, port=deployment.port, socket_timeout=TIMEOUT, socket_connect_timeout=TIMEOUT
    )
    reported_at: asyncio.Future[float] = asyncio.get_running_loop().create_future()
    options = {} if kind == "redis-py" else {"on_lost": lambda *_: reported_at.set_result(time.monotonic())}
    held = lock_of(kind, client, f"{kind}-held", **options)
    await held.acquire()
    waiting = asyncio.create_task(outcome(lock_of(kind, client, f"{kind}-taken").acquire()))
    ready.set_result(None)
    await began.wait()
    await asyncio.sleep(0.1)
    asked = time.monotonic()
    ended, error = await outcome(lock_of(kind, client, f"{kind}-tried", blocking=False).acquire())
    tried = f"{ended - asked:.2f} s {error}"
    back = await over
    ended, error = await waiting
    waited = error or f"{ended - back:.2f} s"
    kept = (
        "kept" if deployment.send(_hosts[deployment.name] or "", "EXISTS", f"{kind}-held") == "1" else "lost"
    )
    if kept == "lost" and options:
        kept += f", reported after {await asyncio.wait_for(reported_at, RECOVERY_TIMEOUT) - back:.1f} s"
    await client.aclose()
    return tried, waited, kept


async def run_outage(name: str, deployment: Deployment) -> dict[str, tuple[str, str, str]]:
    """Run one outage, and return the result of `observe` for each kind of lock."""
    outage, seconds, _ = OUTAGES[name]
    taken = [f"{kind}-taken" for kind in KINDS]
    for key in taken:
        deployment.send("127.0.0.1", "SET", key, "another holder")
    loop, began = asyncio.get_running_loop(), asyncio.Event()
    over, *ready = [loop.create_future() for _ in ("over", *KINDS)]
    observers = [
        asyncio.create_task(observe(kind, deployment, mine, began, over))
        for kind, mine in zip(KINDS, ready, strict=True)
    ]
    await asyncio.gather(*ready)
    await asyncio.sleep(0.5)  # lets the waiters send their first attempts
    steps = outage(deployment)
    await asyncio.to_thread(next, steps)
    began.set()
    await asyncio.sleep(seconds)
    await asyncio.to_thread(next, steps, None)
    address = _hosts[deployment.name]
    assert address is not None  # the outage is over
    deployment.send(address, "DEL", *taken)
    over.set_result(time.monotonic())
    return dict(zip(KINDS, await asyncio.gather(*observers), strict=True))


async def measure() -> dict[str, dict[str, tuple[str, str, str]]]:
    """Run all outages concurrently, and return their results by name."""
    socket.getaddrinfo = look_up
    with contextlib.ExitStack() as stack:
        deployments = {
            name: Deployment(f"outage-{n}.bench", stack, **OUTAGES[name][2]) for n, name in enumerate(OUTAGES)
        }
        found = await asyncio.gather(
            *(run_outage(name, deployment) for name, deployment in deployments.items())
        )
    return dict(zip(OUTAGES, found, strict=True))
