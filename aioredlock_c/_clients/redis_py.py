"""Typed adapter for redis-py and its forks, valkey-py and aioredis. No other module uses their private names.

A lock connection is opened by the client's own connection class, which gives it the client's TLS settings, credentials
and custom setup. The libraries have no public way to observe that or to give up the socket afterwards.

Private name             Why it is needed
_connect                 to choose the address, and to close a socket whose setup is cancelled
_connection_arguments    to verify the certificate against the host name when connecting to an address (asyncio)
_wrap_socket_with_ssl    the same for synchronous connections
_reader, _writer, _sock  to take over the socket
_parser                  to convert error replies to the library's exceptions
_reader, _buffer         of the parser: to detect data that would be lost with the parser
_retries, _backoff       to read a retry policy and to turn off our copy; redis-py 5.0.0 has no accessors
_base, _cap              to bound a jittered backoff without drawing from the global random generator
_force_master_ip         to honor that argument of Sentinel
_execute_command         to detect and bypass an override that rewrites keys
_connection_kwargs       to give the copy of a pool its own connection arguments
_created_connections     to tell whether creating a connection uses up a place in the pool
_in_use_connections      to tell whether a pool is exhausted

tests/python/transport/test_redis_py.py checks each name against the installed libraries.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import importlib
import inspect
import math
import queue
import socket
import types
import weakref
from collections.abc import Callable, Mapping, Sequence, Sized
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol, TypeVar

import redis
import redis.asyncio

from .._compat.weak import WeakValues
from .addresses import Address, AddressChooser, is_host_name
from .errors import CLOSED

T = TypeVar("T")

LIBRARIES = frozenset({"redis", "valkey", "aioredis"})

# ---- libraries ----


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


# ---- clients and pools ----

# The methods through which a script of redis-py's lock passes. A subclass can rewrite keys in any of them.
LOW_LEVEL_EXECUTE = "_execute_command"
COMMAND_METHODS = ("evalsha", "execute_command", LOW_LEVEL_EXECUTE)

# The option of `execute_command` with which the libraries fetch binary replies, as for DUMP.
RAW_REPLY: Mapping[str, object] = {"NEVER_DECODE": True}


def closed_error(client: object, subject: str) -> Exception:
    """Return the client's error for a call that `aclose()` has ended. `subject` is, for example, "lock 'name'"."""
    error: Exception = errors_of(type(client)).ConnectionError(f"{subject}: {CLOSED}")
    return error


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
    size = getattr(pool_or_client(client), "max_connections", None) or settings_of(client).get(
        "max_connections"
    )
    return size if isinstance(size, int) else None


def caches_replies(client: object) -> bool:
    """Tell whether client-side caching is on, so that GET may not reach the server."""
    settings = settings_of(client)
    return (
        getattr(pool_or_client(client), "cache", None) is not None
        or bool(settings.get("cache_enabled"))
        or settings.get("client_cache") is not None
    )


def execute_methods(client_class: type) -> list[Callable[..., object]]:
    """List the implementations that send a command, the one to prefer for bypassing overrides first.

    The synchronous client's `execute_command` only calls `_execute_command`, which may be overridden too. In cluster
    clients that name has another signature.
    """
    is_cluster = hasattr(client_class, "keyslot")
    names = ["execute_command"] if is_cluster else ["_execute_command", "execute_command"]
    # The libraries' other base classes only declare an empty method.
    bases = [base for base in client_class.__mro__ if base.__module__.endswith((".client", ".cluster"))]
    return [vars(base)[name] for name in names for base in bases if name in vars(base)]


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


# ---- copies of pools and sentinel clients ----


def shallow_copy(original: T, **attributes: object) -> T:
    """Copy an object and replace attributes. Unlike `copy.copy`, this runs no code of the application."""
    result = object.__new__(type(original))
    vars(result).update(vars(original), **attributes)
    return result


def counts_created_connections(pool: Pool) -> bool:
    """Tell whether `make_connection` uses up a place in the pool."""
    return hasattr(pool, "_created_connections")


def is_exhausted(pool: Pool) -> bool:
    """Tell whether all connections of a pool are in use, according to the library's own records."""
    in_use, size = getattr(pool, "_in_use_connections", None), max_connections(pool)
    if isinstance(in_use, Sized) and size is not None:
        return len(in_use) >= size
    places = getattr(pool, "pool", None)  # of a BlockingConnectionPool
    return isinstance(places, (queue.Queue, asyncio.Queue)) and places.empty()


def empty_pool(pool: Pool, sentinel: Sentinel | None) -> Pool:
    """Return a copy of a pool that has the same class and settings, but no connections, mutexes or cache in common.

    Args:
        pool: an instance of a library's pool class.
        sentinel: the object that the copy of a Sentinel pool asks for the primary.
    """
    state = {
        name: value for name, value in vars(_library_class_of(pool)()).items() if name not in _POOL_SETTINGS
    }
    arguments = connection_arguments(pool)
    state.update(dict.fromkeys(state.keys() & {"connection_kwargs", "_connection_kwargs"}, arguments))
    result = shallow_copy(pool, **state)
    if sentinel is not None:
        vars(result)["sentinel_manager"] = sentinel
        # A connection gets the primary's address from this argument.
        source = arguments.get("connection_pool")
        if source is weakref.proxy(pool):  # asyncio
            arguments["connection_pool"] = weakref.proxy(result)
        elif getattr(source, "sentinel_manager", None) is vars(pool).get("sentinel_manager"):
            arguments["connection_pool"] = vars(result)["proxy"] = shallow_copy(
                source, sentinel_manager=sentinel, connection_pool_ref=weakref.ref(result)
            )
    return result


def disconnect_copy(pool: Pool) -> object:
    """Close the connections of an `empty_pool`. An override might close what the copy shares with the original."""
    return vars(_library_class_of(pool, having="disconnect"))["disconnect"](pool)


def _library_class_of(pool: Pool, having: str = "__init__") -> type:
    return next(
        each for each in type(pool).__mro__ if each.__module__ in _POOL_MODULES and having in vars(each)
    )


_POOL_MODULES = {f"{library}{part}.connection" for library in LIBRARIES for part in ("", ".asyncio")}
_POOL_SETTINGS = {"connection_class", "max_connections", "timeout", "encoder_class"}


def address_source(pool: Pool) -> object:
    """Return the helper from which a synchronous Sentinel connection gets its address, or else the pool."""
    source = pool.connection_kwargs.get("connection_pool", pool)
    return pool if source is weakref.proxy(pool) else source


def sentinel_client(client: PooledClient, pool: Pool, service: str, primary: Address | None) -> PooledClient:
    """Return a copy of a sentinel's client that uses another pool.

    The sentinel that leads a failover lists the former primary in SENTINEL MASTERS until all replicas have followed.
    The copy lists `primary` instead, if that is given.
    """
    callbacks = copy.copy(vars(client)["response_callbacks"])
    parse = callbacks["SENTINEL MASTERS"]

    def parse_masters(reply: object, **options: object) -> object:
        masters = parse(reply, **options)
        state = masters.get(service, {})
        if primary is not None and "failover_in_progress" in state.get("flags", ""):
            state.update(ip=primary[0], port=primary[1], is_sdown=False, is_odown=False)
        return masters

    callbacks["SENTINEL MASTERS"] = parse_masters
    return shallow_copy(client, connection_pool=pool, connection=None, response_callbacks=callbacks)


def get_connection_arguments(pool: Pool, command: str) -> tuple[str, ...]:
    """Return the arguments with which the pool's library calls `get_connection`."""
    if library_of(pool.connection_class) != "redis":
        return (command,)
    # redis-py 5.3 has deprecated the argument. Its version is no guide: without its metadata it reports 99.99.99.
    # A patch may hide the signature of one class, so several are read.
    for cls in redis.ConnectionPool, redis.BlockingConnectionPool, redis.asyncio.ConnectionPool:
        parameter = inspect.signature(cls.get_connection).parameters.get("command_name")
        if parameter is not None and parameter.default is parameter.empty:
            return (command,)
    return ()


# ---- retry policies ----

MAX_COUNTED_RETRIES = 1000
BACKOFF_SAMPLES = 5  # runs of a custom backoff, which may be random

# The libraries' jittered backoffs draw from the global generator, which the application may have seeded, so they are
# not run. After n failures each waits at most min(cap, base * factor**n). The values are the factors.
_JITTERED = {
    "FullJitterBackoff.compute": 2,
    "EqualJitterBackoff.compute": 2,
    "ExponentialWithJitterBackoff.compute": 2,
    "DecorrelatedJitterBackoff.compute": 3,
}


class _Retry(Protocol):
    _retries: int


class _Backoff(Protocol):
    _base: float  # seconds; these two exist in the jittered backoffs
    _cap: float

    def reset(self) -> None: ...

    def compute(self, failures: int) -> float: ...


def retry_count(retry: object) -> int:
    """Return how often a client library's `Retry` repeats a command, up to MAX_COUNTED_RETRIES."""
    retries: float = getattr(retry, "_retries", 0)
    return MAX_COUNTED_RETRIES if retries < 0 else int(min(retries, MAX_COUNTED_RETRIES))


def retry_budget(retry: object) -> float:
    """Return the longest time, in seconds, that a client library's `Retry` waits over all its attempts."""
    retries: int = getattr(retry, "_retries", 0)
    backoff: _Backoff | None = getattr(retry, "_backoff", None)
    if retries < 0:
        return math.inf
    if backoff is None:
        return 0.0
    retries = retry_count(retry)
    is_builtin = getattr(backoff.compute, "__module__", "") in ("redis.backoff", "valkey.backoff")
    if is_builtin and backoff.compute.__qualname__ in _JITTERED:
        factor = _JITTERED[backoff.compute.__qualname__]
        total, delay = 0.0, float(backoff._base * factor)
        for _ in range(retries):
            total += min(backoff._cap, delay)
            delay *= factor
        return total
    return max(_sample(backoff, retries) for _ in range(BACKOFF_SAMPLES))


def _sample(backoff: _Backoff, retries: int) -> float:
    """Add up the delays of a copy: a backoff may have state, and the client may be using it."""
    try:
        backoff = copy.deepcopy(backoff)
    except TypeError:  # it holds a mutex, for example
        backoff = copy.copy(backoff)
    backoff.reset()
    return sum(float(backoff.compute(failures)) for failures in range(1, retries + 1))


# ---- connections ----

# Overrides for pool arguments that need RESP3 or keep the pool alive.
_DISABLED_FEATURES: Mapping[str, object] = {
    "maint_notifications_config": None,
    "maint_notifications_pool_handler": None,
    "oss_cluster_maint_notifications_handler": None,
    "event_dispatcher": None,
    "cache_enabled": False,
    "client_cache": None,
}
MAX_ERROR_BYTES = 1024

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@dataclass(repr=False)
class Handshake:
    """What a connection records while the library sets it up.

    Attributes:
        addresses: chooses among the addresses of a host name.
        host_name: the name to verify the certificate against, while the connection's `host` is an address.
        streams: all that were opened. The library may drop a stream that is still closing.
        credentials: the arguments of AUTH, wherever the library got them.
        plain_socket: see `Link.socket`.
    """

    addresses: AddressChooser
    host_name: str | None = None
    streams: list[Streams] = field(default_factory=list)
    credentials: list[str] = field(default_factory=list)
    plain_socket: int | None = None

    def record_command(self, command: Sequence[object]) -> None:
        if "AUTH" in command:  # also HELLO 3 AUTH
            self.credentials += map(text_of, command[command.index("AUTH") + 1 :])


class _ReplyParser(Protocol):
    def parse_error(self, response: str) -> Exception: ...


class _LibraryConnection:
    """Declares, for the type checker, what the mixins below inherit from the client's connection class."""

    host: str
    port: int
    socket_type: int  # the address family, despite its name
    socket_timeout: float | None
    socket_connect_timeout: float | None
    retry: _Retry
    connection_pool: object  # Sentinel only
    _parser: _ReplyParser


class _LibraryAsyncConnection(_LibraryConnection):
    _reader: asyncio.StreamReader | None
    _writer: asyncio.StreamWriter | None

    if TYPE_CHECKING:

        async def connect(self) -> None: ...
        async def send_command(self, *command: object, **options: object) -> None: ...
        async def read_response(self, *arguments: object, **options: object) -> object: ...
        async def _connect(self) -> None: ...
        def _connection_arguments(self) -> Mapping[str, object]: ...


class _LibrarySyncConnection(_LibraryConnection):
    _sock: socket.socket | None

    if TYPE_CHECKING:

        def connect(self) -> None: ...
        def disconnect(self) -> None: ...
        def can_read(self, timeout: float) -> bool: ...
        def send_command(self, *command: object, **options: object) -> None: ...
        def _connect(self) -> socket.socket: ...
        def _wrap_socket_with_ssl(self, plain: socket.socket) -> socket.socket: ...


class AsyncConnection(_LibraryAsyncConnection):
    """Mixin that makes an asyncio connection record its handshake."""

    arl_handshake: Handshake

    async def _connect(self) -> None:
        handshake, uses_tls = self.arl_handshake, bool(getattr(self, "ssl_context", None))
        if _can_choose_address(self) and (not uses_tls or hasattr(super(), "_connection_arguments")):
            handshake.host_name = self.host if uses_tls else None
            await handshake.addresses.connect(self, super()._connect)
        else:
            await super()._connect()
        if (streams := streams_of(self)) is not None:
            handshake.streams.append(streams)

    def _connection_arguments(self) -> Mapping[str, object]:
        # The name must not go into the TLS context, which redis-py shares between clients.
        arguments, name = super()._connection_arguments(), self.arl_handshake.host_name
        return arguments if name is None else {**arguments, "server_hostname": name}

    async def send_command(self, *command: object, **options: object) -> None:
        self.arl_handshake.record_command(command)
        await super().send_command(*command, **options)

    async def read_response(self, *arguments: object, **options: object) -> object:
        try:
            return await super().read_response(*arguments, **options)
        except Exception as error:
            if str(error).startswith("DENIED"):  # protected mode; the library's setup ignores a ResponseError
                raise PermissionError(str(error)) from error
            raise


class SyncConnection(_LibrarySyncConnection):
    """Mixin that makes a synchronous connection record its handshake."""

    arl_handshake: Handshake

    def _connect(self) -> socket.socket:
        uses_tls = hasattr(self, "cert_reqs")
        if _can_choose_address(self) and (not uses_tls or hasattr(super(), "_wrap_socket_with_ssl")):
            self.arl_handshake.host_name = self.host
            return self.arl_handshake.addresses.connect_sync(self, super()._connect)
        return super()._connect()

    def _wrap_socket_with_ssl(self, plain: socket.socket) -> socket.socket:
        self.host = self.arl_handshake.host_name or self.host
        return super()._wrap_socket_with_ssl(plain)

    def send_command(self, *command: object, **options: object) -> None:
        self.arl_handshake.record_command(command)
        super().send_command(*command, **options)


Connection = AsyncConnection | SyncConnection

# By id() of the base class. Weak, because kombu defines a class per channel, which refers to the channel.
_subclasses: WeakValues[int, type[Connection]] = WeakValues()


def connection_subclass(base: type) -> type[Connection]:
    """Return the cached subclass of a client's connection class that lock connections use."""
    subclass = _subclasses.get(id(base))
    if subclass is None:
        mixin = (
            AsyncConnection if inspect.iscoroutinefunction(getattr(base, "connect", None)) else SyncConnection
        )
        names = {"__module__": base.__module__, "__qualname__": base.__qualname__}  # for error messages
        created = types.new_class(base.__name__, (mixin, base), exec_body=lambda body: body.update(names))
        subclass = _subclasses.set(id(base), created)
    return subclass


def connection_arguments(pool: Pool) -> dict[str, object]:
    """Return a copy of the pool's connection arguments, without the features that lock connections cannot use."""
    arguments = {name: _DISABLED_FEATURES.get(name, value) for name, value in pool.connection_kwargs.items()}
    if isinstance(errors := arguments.get("retry_on_error"), list):
        arguments["retry_on_error"] = list(errors)  # each connection appends to it
    return arguments


def new_connection(
    cls: type[Connection], arguments: Mapping[str, object], addresses: AddressChooser
) -> Connection:
    """Create an unopened connection that uses RESP2 if its class allows."""
    try:
        connection = cls(**{**arguments, "protocol": 2})
    except TypeError:  # aioredis and some subclasses have no such argument; any other mistake is raised again
        connection = cls(**arguments)
    connection.arl_handshake = Handshake(addresses)
    return connection


def check_internals(connection: Connection) -> None:
    """Raise AttributeError if this version of the library lacks a private name that has no fallback."""
    sockets = ["_sock"] if isinstance(connection, SyncConnection) else ["_reader", "_writer"]
    for name in "_connect", "_parser", *sockets:
        getattr(connection, name)
    if not hasattr(_client_class(connection), "_connect"):
        raise AttributeError(f"{type(connection).__name__} has no method '_connect'")


def disable_retries(connection: Connection) -> None:
    """Make a connection fail at its first error. The session has its own backoff."""
    if getattr(connection, "retry", None) is not None:
        connection.retry = copy.copy(connection.retry)  # a custom connection class may share its policy
        connection.retry._retries = 0


def error_parser(connection: Connection) -> Callable[[str], Exception]:
    """Return the library's function that converts the text of an error reply to an exception."""
    return connection._parser.parse_error


def parser_has_data(connection: Connection) -> bool:
    """Tell whether the library's parser has read more than the replies of the handshake."""
    has_data = getattr(getattr(connection._parser, "_reader", None), "has_data", None)
    if has_data is not None:  # hiredis and libvalkey
        return bool(has_data())
    buffer = getattr(connection._parser, "_buffer", None)  # aioredis without hiredis
    return bool(getattr(buffer, "length", 0))


def streams_of(connection: Connection) -> Streams | None:
    """Return the asyncio streams of an open connection; None if it is closed or uses something else."""
    if isinstance(connection, SyncConnection):
        return None
    reader, writer = connection._reader, connection._writer
    if isinstance(reader, asyncio.StreamReader) and writer is not None:
        if hasattr(getattr(writer, "transport", None), "set_protocol"):
            return reader, writer
    return None


def detach_streams(connection: Connection) -> None:
    """Make a connection forget its streams, so that its finalizer neither closes them nor warns."""
    if isinstance(connection, AsyncConnection):
        connection._reader = connection._writer = None


def detach_socket(connection: SyncConnection) -> socket.socket | None:
    """Take the socket from a connection. The caller must close it."""
    sock, connection._sock = connection._sock, None
    return sock


def read_rejection(connection: SyncConnection, timeout: float) -> Exception | None:
    """Open another socket, send nothing, and return the error that the server sends within `timeout` seconds."""
    with contextlib.suppress(OSError), connection._connect() as sock:
        sock.settimeout(timeout)
        if (reply := sock.recv(MAX_ERROR_BYTES)).startswith(b"-"):
            return error_parser(connection)(text_of(reply[1:]).strip())
    return None


def _client_class(connection: Connection) -> type:
    return type(connection).__bases__[-1]


def _can_choose_address(connection: Connection) -> bool:
    """Tell whether the host is a name that the library resolves; a subclass may give it another meaning."""
    base = _client_class(connection)
    for name in "_connect", "_connection_arguments":
        method = getattr(base, name, None)
        if method is not None and getattr(method, "__module__", "").partition(".")[0] not in LIBRARIES:
            return False
    is_unix_socket = hasattr(connection, "path")
    return not is_unix_socket and is_host_name(getattr(connection, "host", ""))
