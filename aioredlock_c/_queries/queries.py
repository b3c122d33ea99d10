"""Single commands about a lock that the application's client sends over its own pool."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar
from urllib.parse import unquote_to_bytes

from .._clients import redis_py
from .._clients.addresses import Address
from .._clients.blocking import awaited
from .._clients.cluster import routable
from .._clients.errors import NO_REPLY, failed_to_connect, is_outage, names_of
from .._clients.kinds import is_blocking, is_cluster
from .._clients.overrides import verbatim_executor
from .._clients.redact import hidden
from .._clients.redis_py import encoding_of
from .._clients.types import Client, awaitable_reply
from .._compat.cpython import raised_by_signal_handler
from .._compat.event_loop import timeout
from .._compat.threads import in_thread
from .._keys import fence_key
from .._transport.cluster import address_of
from .._transport.detect import effective_client, may_rewrite_keys
from .._transport.relay import Relay
from .limiter import task_limiter, thread_limiter

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
Argument = str | bytes

QUERY_TIMEOUT = 30.0  # seconds for an asyncio query, even if the client's timeouts are longer
RETRY_TIMEOUT = 1.0  # seconds for the second attempt, which only serves to replace a dead connection
PTTL_NO_KEY, PTTL_NO_EXPIRY = -2, -1

# A cluster client sends a script to the primary even if it reads from replicas, and no client caches its result.
_READ_PRIMARY = "return redis.call(ARGV[1], KEYS[1])"

_NEXT_FENCING_TOKEN = """\
local NOT_HELD = 0
local US_PER_SECOND, US_PER_MS, MS_PER_DAY = 1000000, 1000, 24 * 60 * 60 * 1000

-- An owner label may follow the UUID.
local holder = redis.call('GET', lock_key) or ''
if string.sub(holder, 1, #uuid) ~= uuid then return NOT_HELD end

local time = redis.call('TIME')
local seconds, microseconds = time[1], time[2]
local previous = redis.call('GET', fence_key) or 0
local token = math.max(seconds * US_PER_SECOND + microseconds, previous + 1)

-- When the key expires, the clock is a day ahead of every token. tostring() would keep only 14 digits.
local expires_at = math.floor(token / US_PER_MS) + MS_PER_DAY
redis.call('SET', fence_key, string.format('%.0f', token), 'PXAT', string.format('%.0f', expires_at))
return token
"""
FENCE_SCRIPT = "local lock_key, fence_key, uuid = KEYS[1], KEYS[2], ARGV[1]\n" + _NEXT_FENCING_TOKEN

# All queries of a client that may rewrite keys. Such a client is only known to rewrite what redis-py's lock sends,
# so this runs by EVALSHA with one key. Strings are percent-encoded to survive decode_responses.
_REWRITTEN = f"""\
local key, operation = KEYS[1], ARGV[1]

local function escape(text)
  return text and (string.gsub(text, '[%%\\128-\\255]', function(byte)
    return string.format('%%%02x', string.byte(byte))
  end))
end

local function fence(lock_key, fence_key, uuid)
{_NEXT_FENCING_TOKEN}end

if operation == 'KEY' then return escape(key) end
if operation == 'GET' then return escape(redis.call('GET', key)) end
if operation == 'PTTL' then return redis.call('PTTL', key) end
if operation == 'FENCE' then return fence(ARGV[2], ARGV[3], ARGV[4]) end
-- Any other operation only loads the script.
"""
_REWRITTEN_SHA = hashlib.sha1(_REWRITTEN.encode(), usedforsecurity=False).hexdigest()


@dataclass(slots=True)
class Query(Generic[T_co]):
    """A request about one lock, for `send` or `send_sync`.

    Attributes:
        name: the lock's name, before the client rewrites it.
        command: the command for a client that leaves keys unchanged.
        operation: the arguments of the `_REWRITTEN` script, for any other client.
        parse: converts the reply, in which a string is always `bytes`.
    """

    name: Argument
    command: Sequence[Argument]
    operation: Sequence[Argument]
    parse: Callable[[object], T_co]


class Script:
    """A Lua script for `run_script`. It must tolerate being executed twice, or long after its caller has given up."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.sha = hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()


KEY_TTL = Script("return {redis.call('PTTL', KEYS[1])}")


def key_has_no_ttl(name: Argument) -> Query[bool]:
    """Query whether the lock's key exists and never expires."""
    return Query(name, ("PTTL", name), ("PTTL",), lambda reply: reply == PTTL_NO_EXPIRY)


def key_exists(name: Argument) -> Query[bool]:
    """Query whether the lock's key exists."""
    return Query(name, ("PTTL", name), ("PTTL",), lambda reply: reply != PTTL_NO_KEY)


def key_value(name: Argument) -> Query[bytes | None]:
    """Query the value of the lock's key. The result is None if the key does not exist."""
    return Query(name, ("GET", name), ("GET",), lambda reply: None if reply is None else _string(reply))


def written_key(name: Argument) -> Query[bytes]:
    """Query which key the server receives when the client is given `name`."""
    return Query(name, ("EVAL", "return KEYS[1]", "1", name), ("KEY",), _string)


def key_request(client: Client, name: Argument) -> tuple[object, ...]:
    """Return the arguments of `evalsha` with which `written_key` is sent."""
    return _REWRITTEN_SHA, 1, _encode_binary(client, name), "KEY"


def fencing_token(name: Argument, server_key: str, uuid: str, cluster: bool) -> Query[int | None]:
    """Request a new fencing token. The result is None if the key does not hold `uuid`.

    Args:
        name: the lock's name.
        server_key: the key that was acquired: the name, or the result of `resolve_key`.
        uuid: the holder's token.
        cluster: whether the key is on a cluster.
    """
    arguments = server_key, fence_key(server_key, cluster), uuid
    return Query(name, ("EVAL", FENCE_SCRIPT, "2", *arguments), ("FENCE", *arguments), _token)


def can_send_sync(client: object) -> bool:
    """Tell whether `send_sync` works for the client of a synchronous lock. A relay needs `send` and an event loop."""
    return not isinstance(effective_client(client), Relay)


async def send(client: Client, query: Query[T], limit: float = QUERY_TIMEOUT) -> T:
    """Send a query through any client, and repeat it once if the connection was dead.

    `limit` is the timeout in seconds of the first attempt. It starts when the query gets its turn in the pool.

    Raises:
        Exception: the client's own errors, without credentials.
    """
    request = _request_for(effective_client(client), query)
    limiter = task_limiter(request.client, request.node)
    try:
        return await limiter.run(functools.partial(request.send, limit))
    except UnicodeDecodeError:  # aioredis, and redis-py 5.0.0 with hiredis, ignore RAW_REPLY
        if isinstance(request.client, Relay):
            raise
    return await limiter.run(_ScriptRequest(request.client, query).send)


async def run_script(
    client: Client,
    script: Script,
    keys: Sequence[str],
    arguments: Sequence[str],
    limit: float = QUERY_TIMEOUT,
) -> list[str]:
    """Like `send`, for a script that returns a flat array of integers and ASCII strings.

    `keys` are keys on the server: the client does not get to rewrite them. The first one selects the node.

    Returns:
        The elements of the reply as text.
    """
    client = effective_client(client)
    request = _VerbatimRequest(client, script, keys, arguments)
    return await task_limiter(client, request.node).run(functools.partial(request.send, limit))


async def server_key_ttl(client: Client, key: str) -> int:
    """Return the PTTL of a key that the client does not get to rewrite. Raises like `send`."""
    return int((await run_script(client, KEY_TTL, [key], []))[0])


def send_sync(client: Client, query: Query[T]) -> T:
    """Like `send`, on the calling thread. Only the client's own timeouts apply. Requires `can_send_sync(client)`."""
    request = _request_for(client, query)
    return thread_limiter(client, request.node).run(request.send_sync)


def _request_for(client: Client, query: Query[T]) -> _CommandRequest[T]:
    verb = query.command[0]
    if may_rewrite_keys(client):
        return _ScriptRequest(client, query)
    node = address_of(client, query.name) if is_cluster(client) else None
    if verb != "EVAL" and (node or (verb == "GET" and redis_py.caches_replies(client))):
        return _CommandRequest(client, query, ("EVAL", _READ_PRIMARY, "1", query.name, verb), node)
    return _CommandRequest(client, query, query.command, node)


class _CommandRequest(Generic[T]):
    """A query as one command.

    Attributes:
        node: the key's cluster node, if it is known. Each node has its own pool and its own outages.
    """

    def __init__(
        self, client: Client, query: Query[T], arguments: Sequence[Argument], node: Address | None = None
    ) -> None:
        self.client, self.node, self._query = client, node, query
        self._arguments = [each if each.isascii() else _encode_binary(client, each) for each in arguments]

    async def send(self, first_limit: float = QUERY_TIMEOUT) -> T:
        handled = sys.exc_info()[1]
        failures: list[Exception] = []
        for limit in first_limit, RETRY_TIMEOUT:
            try:
                async with timeout(limit):
                    if is_blocking(self.client):
                        return self._parse(await in_thread(self._execute_sync, lambda reply: None))
                    return self._parse(await self._execute())
            except Exception as error:
                failures.append(error)
            if not is_outage(failures[-1]):
                break
        first, failure = failures[0], failures[-1]
        if type(failure) is asyncio.TimeoutError:
            # The retry's short limit may interrupt the client's own backoff, and must not hide a refused connection.
            no_reply = redis_py.errors_of(type(self.client)).TimeoutError(NO_REPLY)
            failure = first if failed_to_connect(first) else no_reply
        raise hidden(failure, await _credentials(self.client), handled)

    def send_sync(self) -> T:
        for _ in range(2):
            try:
                return self._parse(self._execute_sync())
            except Exception as error:
                if raised_by_signal_handler(error):  # its TimeoutError would look like an outage
                    raise
                failure = error
            if not is_outage(failure) or failed_to_connect(failure):
                break
        raise hidden(failure, _credentials_sync(self.client), sys.exc_info()[1])

    def _call(self) -> object:
        command = self._arguments if self.node is None else routable(self._arguments)
        if self._query.command[0] == "GET" and redis_py.settings_of(self.client).get("decode_responses"):
            return self.client.execute_command(*command, **redis_py.RAW_REPLY)
        return self.client.execute_command(*command)

    def _execute_sync(self) -> object:
        return self._call()

    async def _execute(self) -> object:
        return await awaitable_reply(self._call())

    def _parse(self, reply: object) -> T:
        if isinstance(reply, str):
            reply = reply.encode(encoding_of(self.client), "surrogateescape")
        return self._query.parse(reply)


class _ScriptRequest(_CommandRequest[T]):
    """A query as a call of the `_REWRITTEN` script, which is loaded on demand."""

    def __init__(self, client: Client, query: Query[T]) -> None:
        super().__init__(client, query, (query.name, *query.operation))

    def _call(self) -> object:
        evalsha = getattr(self.client, "evalsha", None) or functools.partial(
            self.client.execute_command, "EVALSHA"
        )
        return evalsha(_REWRITTEN_SHA, 1, *self._arguments)

    def _execute_sync(self) -> object:
        with _suppress_error("NoScriptError"):
            return self._call()
        load, fallback = self._script_loaders()
        with _suppress_error("ResponseError"):
            load()
            return self._call()
        fallback()
        return self._call()

    async def _execute(self) -> object:
        with _suppress_error("NoScriptError"):
            return await super()._execute()
        load, fallback = self._script_loaders()
        with _suppress_error("ResponseError"):
            await awaitable_reply(load())
            return await super()._execute()
        await awaitable_reply(fallback())
        return await super()._execute()

    def _parse(self, reply: object) -> T:
        return self._query.parse(unquote_to_bytes(reply) if isinstance(reply, str | bytes) else reply)

    def _script_loaders(self) -> list[Callable[[], object]]:
        """Return two ways to load the script, in the order to try them. EVAL needs no SCRIPT LOAD permission."""
        run = functools.partial(self.client.execute_command, "EVAL", _REWRITTEN)
        with_key = functools.partial(run, 1, self._arguments[0], "LOAD")
        if is_cluster(self.client):  # the key leads to the wrong node if the client does not rewrite EVAL
            return [with_key, functools.partial(run, 0, "LOAD", target_nodes="primaries")]
        return [functools.partial(run, 0, "LOAD"), with_key]  # an ACL may forbid the key; a proxy may need it


class _VerbatimRequest(_CommandRequest[list[str]]):
    """A script whose keys are already resolved. EVAL loads it if EVALSHA fails."""

    def __init__(self, client: Client, script: Script, keys: Sequence[str], arguments: Sequence[str]) -> None:
        node = address_of(client, keys[0]) if is_cluster(client) else None
        super().__init__(client, Query(keys[0], (), (), _texts), (str(len(keys)), *keys, *arguments), node)
        self._script = script

    def _evaluate(self, *script: str) -> object:
        command = (*script, *self._arguments)
        return verbatim_executor(self.client)(*(command if self.node is None else routable(command)))

    def _execute_sync(self) -> object:
        with _suppress_error("NoScriptError"):
            return self._evaluate("EVALSHA", self._script.sha)
        return self._evaluate("EVAL", self._script.text)

    async def _execute(self) -> object:
        if not isinstance(self.client, Relay):  # whose exception for NOSCRIPT is unknown
            with _suppress_error("NoScriptError"):
                return await awaitable_reply(self._evaluate("EVALSHA", self._script.sha))
        return await awaitable_reply(self._evaluate("EVAL", self._script.text))


def _encode_binary(client: Client, value: Argument) -> Argument:
    """Encode a binary name, which the client would reject. Text stays text, for clients that prepend a prefix."""
    if isinstance(value, str):
        encoding = encoding_of(client)
        try:
            value.encode(encoding)
        except UnicodeEncodeError:
            return value.encode(encoding, "surrogateescape")
    return value


@contextlib.contextmanager
def _suppress_error(class_name: str) -> Iterator[None]:
    """Suppress an exception class of whichever library raises it."""
    try:
        yield
    except Exception as error:
        if class_name not in names_of(error):
            raise


def _string(reply: object) -> bytes:
    if not isinstance(reply, (bytes, bytearray, memoryview)):
        raise TypeError(f"The client returned {type(reply).__name__} where the server sends a string")
    return bytes(reply)


def _texts(reply: object) -> list[str]:
    if not isinstance(reply, (list, tuple)):
        raise TypeError(f"The client returned {type(reply).__name__} where the server sends an array")
    return [
        str(each) if isinstance(each, (str, int)) else _string(each).decode(errors="surrogateescape")
        for each in reply
    ]


def _token(reply: object) -> int | None:
    if not isinstance(reply, (int, float, bytes)):
        raise TypeError(f"The client returned {type(reply).__name__} where the server sends a fencing token")
    return int(reply) or None


def _credentials_sync(client: object) -> Sequence[str]:
    settings = redis_py.settings_of(client)
    fetch = getattr(settings.get("credential_provider"), "get_credentials", None)
    if fetch is None:
        return [redis_py.text_of(settings.get(name) or "") for name in ("username", "password")]
    try:
        return [redis_py.text_of(part) for part in fetch()]
    except Exception as error:  # probably the error that the client has just raised
        if raised_by_signal_handler(error):
            raise
        return ()


async def _credentials(client: object) -> Sequence[str]:
    provider = redis_py.settings_of(client).get("credential_provider")
    fetch = getattr(provider, "get_credentials_async", None) or getattr(provider, "get_credentials", None)
    if fetch is None:
        return _credentials_sync(client)
    try:
        credentials = await awaited(fetch)
    except Exception:
        return ()
    return [redis_py.text_of(part) for part in credentials] if isinstance(credentials, Iterable) else ()
