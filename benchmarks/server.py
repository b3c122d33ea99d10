"""Private servers for the benchmarks. They are started by the tests' launcher, and can be pinned to cores."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Iterator

from support.servers import Server, found_binaries, start_server


def server_kind() -> str:
    """Return the kind of server to measure. Redis is preferred, because the manual's figures were taken on it."""
    kinds = list(found_binaries())
    return "redis" if "redis" in kinds else kinds[0]


def server_program() -> str:
    return found_binaries()[server_kind()]


@contextlib.contextmanager
def pinned(cpus: Collection[int]) -> Iterator[None]:
    """Restrict the processes that are started in this block to `cpus`, if the system supports that."""
    if not cpus or not hasattr(os, "sched_setaffinity"):
        yield
        return
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cpus)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


@contextlib.contextmanager
def running(*options: str, config: str | None = None, cpus: Collection[int] = ()) -> Iterator[Server]:
    """Run a server during the block. `options` and `config` are those of `start_server`."""
    with pinned(cpus):
        server = start_server(server_kind(), *options, config=config)
    try:
        yield server
    finally:
        server.stop()


def encode_command(words: Collection[str]) -> bytes:
    """Return a command in RESP, as an array of bulk strings."""
    strings = [b"$%d\r\n%s\r\n" % (len(word), word) for word in map(str.encode, words)]
    return b"*%d\r\n" % len(strings) + b"".join(strings)
