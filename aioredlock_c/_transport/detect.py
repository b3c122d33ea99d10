"""Which way a client gets: the one place that asks what a client is. The libraries are not imported."""

from __future__ import annotations

import codecs
import functools
import importlib
import importlib.util
from collections.abc import Sequence
from typing import Any, TypeVar

from .._core import _stand_in
from .._log import log
from .base import Route
from .blocking import awaited
from .cluster import Node, NodeRoute, node_of, nodes_of
from .direct import DirectRoute
from .errors import CLIENTS, unsupported
from .overrides import overrides_commands, verbatim_executor
from .redis_py import settings_of
from .relay import Relay, RelayRoute
from .sentinel import MasterRoute

T = TypeVar("T")

_PARTS = frozenset({"Pipeline", "ClusterPipeline", "PubSub", "Monitor"})  # of a client, with its pool

_substitute: Relay | None = None  # the client of every lock while a test has put one in its place


def stand_in(relay: Relay | None) -> Relay | None:
    """From now on every lock uses this one; None: its own client. Returns the last one."""
    global _substitute
    last, _substitute = _substitute, relay
    _stand_in(None if relay is None else relay.connection_pool)
    return last


def effective_client(client: T) -> T | Relay:
    """Return the client, or the relay that replaces it under `testing.server()`."""
    return _substitute or client


def may_rewrite_keys(client: object) -> bool:
    """Tell, without I/O, whether the client may change the keys of commands. `testing.server()` has no effect on this.

    A relay sends every lock command itself, so its keys need no resolving.
    """
    return not isinstance(client, Relay) and overrides_commands(client)


def errors_of(kind: object) -> Any:
    """The exceptions of a class's library."""
    return importlib.import_module(f"{_origin_of(kind)[0] or 'redis'}.exceptions")


def pools_of(redis: object, blocking: bool = False) -> Sequence[object]:
    """The connection pools of a client that sessions may belong to: on a cluster one for each node that was used.

    blocking: it is for a lock of aioredlock_c.sync, which takes synchronous clients alone.

    Raises TypeError, naming what is supported, for a client that is not.
    """
    redis = _substitute or redis
    for base in type(redis).__mro__:
        if base.__name__ in _PARTS and _origin_of(base)[0]:
            raise TypeError(f"redis must be the client itself, not its {base.__name__}")
    if blocking is not is_blocking(redis) and not isinstance(redis, Relay):
        raise unsupported(redis, blocking)
    return nodes_of(redis) if is_cluster(redis) else [_pool_of(redis)]


def pool_for(redis: object, name: str, refusal: str | None) -> object:
    """The one for the lock of this name. refusal: what a server has said that has not got the key."""
    redis = _substitute or redis
    return node_of(redis, name, refusal) if is_cluster(redis) else _pool_of(redis)


def encoding_of(pool: object) -> str:
    """How the client writes text, as the names of keys."""
    encoding = str(settings_of(pool).get("encoding", "utf-8"))
    return codecs.lookup(encoding).name


def encoded(encoding: str, name: str) -> bytes:
    """The name of a key as a client with another encoding than UTF-8 writes it."""
    key = name.encode(encoding, "surrogateescape")
    if key != name.encode("utf-8", "surrogateescape"):
        _warn_of_encoding(encoding)
    return key


@functools.cache
def _warn_of_encoding(encoding: str) -> None:
    """Once: the two kinds of processes would both hold the lock."""
    log.warning(
        "names of locks are written in %s, as your client writes keys. Processes with aioredlock_c 0.1 write UTF-8 "
        "and do not see locks whose names are not ASCII: stop those processes",
        encoding,
    )


def route_of(redis: Any, pool: Any) -> Route:
    """How locks reach the server of a client's pool; opens nothing.

    Raises what the library raises for arguments that its connection refuses.
    """
    redis = _substitute or redis
    if isinstance(redis, Relay):
        return redis._route
    try:
        if _is_fake(pool.connection_class):
            return RelayRoute(_execute_of(redis))
        errors = errors_of(pool.connection_class)
        if isinstance(pool, Node):
            return NodeRoute(pool, errors)
        if hasattr(pool, "sentinel_manager"):
            return MasterRoute(pool, errors)
        return DirectRoute(pool, errors)
    except AttributeError as error:
        _warn_of_unknown(_origin_of(type(redis))[0], str(error))
        return RelayRoute(_execute_of(redis), repeats=True)


def _execute_of(redis: Any) -> Any:
    """What has the client send a command, as a coroutine function."""

    def execute(*command: object) -> object:
        return verbatim_executor(redis)(*command)

    return functools.partial(awaited, execute) if is_blocking(redis) else execute


def is_cluster(redis: object) -> bool:
    """Is it a cluster client of redis-py or valkey-py?"""
    return not hasattr(redis, "connection_pool") and any(
        base.__module__.endswith(".cluster") and base.__name__ in CLIENTS for base in type(redis).__mro__
    )


def is_blocking(redis: object) -> bool:
    """Is it a synchronous client?"""
    kind = getattr(getattr(redis, "connection_pool", redis), "connection_class", type(redis))
    return not _origin_of(kind)[1]


def _origin_of(kind: object) -> tuple[str, bool]:
    """The library that a class comes from, if it is one that we know; and whether the class is for event loops."""
    for base in getattr(kind, "__mro__", ()):
        library, _, module = base.__module__.partition(".")
        if library in ("redis", "valkey", "aioredis"):
            return library, library == "aioredis" or module.startswith("asyncio")
    return "", True


def _pool_of(redis: object) -> object:
    if isinstance(redis, Relay):
        return redis.connection_pool
    pool = getattr(redis, "connection_pool", None)
    if not _origin_of(getattr(pool, "connection_class", None))[0]:
        names = {base.__name__ for base in type(redis).__mro__}
        if names.isdisjoint(CLIENTS) or not _origin_of(type(redis))[0]:
            raise unsupported(redis)
        return redis  # of a version that we do not know: route_of finds that out
    if not getattr(pool, "is_master", True):
        raise TypeError(
            "redis is a client of replicas (Sentinel.slave_for): a lock needs the primary (master_for)"
        )
    return pool


def _is_fake(connection_class: type[object]) -> bool:
    """Is it of fakeredis? Derived from redis-py's class, but nothing is ever sent."""
    fake = any(base.__module__.partition(".")[0] == "fakeredis" for base in connection_class.__mro__)
    if fake and importlib.util.find_spec("lupa") is None:
        raise ImportError('locks on fakeredis need its scripts: pip install "fakeredis[lua]"')
    return fake


@functools.cache
def _warn_of_unknown(package: str, what: str) -> None:
    """Once, not for each session."""
    log.warning(
        "%s %s is not known to this version of aioredlock_c (%s): its client sends the commands of locks; a busy lock "
        "is polled for",
        package,
        getattr(importlib.import_module(package), "__version__", ""),
        what,
    )
