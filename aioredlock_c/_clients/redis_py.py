"""Read the classes and settings of the clients and pools of redis-py and its forks, valkey-py and aioredis."""

from __future__ import annotations

import codecs
import functools
import importlib
import weakref
from collections.abc import Mapping, Sequence
from typing import Protocol

from .._log import log
from .._pinned import class_of
from .errors import CLOSED

LIBRARIES = frozenset({"redis", "valkey", "aioredis"})


class Errors(Protocol):
    """A library's `exceptions` module."""

    @property
    def ConnectionError(self) -> type[Exception]: ...  # noqa: N802
    @property
    def TimeoutError(self) -> type[Exception]: ...  # noqa: N802
    @property
    def ResponseError(self) -> type[Exception]: ...  # noqa: N802


def library_module(cls: object) -> str:
    """Return the module of the nearest base class that a supported library defines, or ""."""
    for base in cls.__mro__ if isinstance(cls, type) else ():
        if base.__module__.partition(".")[0] in LIBRARIES:
            return base.__module__
    return ""


def library_of(cls: object) -> str:
    """Return the package name of the library that a class derives from, or ""."""
    return library_module(cls).partition(".")[0]


def errors_of(cls: object) -> Errors:
    """Return the exceptions of a class's library, by default redis-py's."""
    return importlib.import_module(f"{library_of(cls) or 'redis'}.exceptions")


# The option of `execute_command` with which the libraries fetch binary replies, as for DUMP.
RAW_REPLY: Mapping[str, object] = {"NEVER_DECODE": True}


def closed_error(client: object, subject: str) -> Exception:
    """Return the client's error for a call that `aclose()` has ended. `subject` is, for example, "lock 'name'"."""
    return errors_of(class_of(client)).ConnectionError(f"{subject}: {CLOSED}")


def pool_or_client(client: object) -> object:
    """Return the owner of a client's connections: its pool, or the client itself on a cluster."""
    pool = getattr(client, "connection_pool", None)
    return client if pool is None else pool


def settings_of(client: object) -> Mapping[str, object]:
    """Return the arguments with which a client, or a pool, creates connections."""
    return getattr(getattr(client, "nodes_manager", None) or pool_or_client(client), "connection_kwargs", {})


def max_connections(client: object) -> int | None:
    """Return the size of the client's pool (per node on a cluster), if it is known."""
    client = getattr(getattr(client, "execute_command", None), "__self__", client)  # a relay's real client
    size = getattr(pool_or_client(client), "max_connections", None)
    size = size or settings_of(client).get("max_connections")
    return size if isinstance(size, int) else None


def caches_replies(client: object) -> bool:
    """Tell whether client-side caching is on, so that GET may not reach the server."""
    settings = settings_of(client)
    return (
        getattr(pool_or_client(client), "cache", None) is not None
        or bool(settings.get("cache_enabled"))
        or settings.get("client_cache") is not None
    )


def text_of(value: object) -> str:
    """Convert an argument or a reply, which the libraries allow to be bytes, to text."""
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)


class Pool(Protocol):
    """A connection pool, or a node of an asyncio cluster client."""

    @property
    def connection_class(self) -> type: ...
    @property
    def connection_kwargs(self) -> Mapping[str, object]: ...


class PooledClient(Protocol):
    connection_pool: Pool


class Sentinel(Protocol):
    sentinels: Sequence[PooledClient]

    def discover_master(self, service_name: str) -> object: ...


class SentinelPool(Pool, Protocol):
    service_name: str
    sentinel_manager: Sentinel


def forced_primary_host(sentinel: Sentinel) -> str | None:
    """Return the host that replaces the one that the sentinels report, if the application has set one."""
    return getattr(sentinel, "_force_master_ip", None)


def address_source(pool: Pool) -> object:
    """Return the helper from which a synchronous Sentinel connection gets its address, or else the pool."""
    source = pool.connection_kwargs.get("connection_pool", pool)
    return pool if source is weakref.proxy(pool) else source


def encoding_of(client_or_pool: object) -> str:
    """Return the canonical name of the encoding in which a client writes keys."""
    return codecs.lookup(str(settings_of(client_or_pool).get("encoding", "utf-8"))).name


def encoded(encoding: str, name: str) -> bytes:
    """Encode a lock's name as its client would."""
    key = name.encode(encoding, "surrogateescape")
    if key != name.encode("utf-8", "surrogateescape"):
        _warn_of_encoding(encoding)
    return key


@functools.cache
def _warn_of_encoding(encoding: str) -> None:
    log.warning(
        "lock names are encoded in %s, like your client's other keys. Processes with aioredlock_c 0.1 use UTF-8, "
        "so they can hold a lock with a non-ASCII name at the same time: stop those processes",
        encoding,
    )
