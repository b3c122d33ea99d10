"""The queries about a lock that the application's client sends over its own pool, and the form that each takes."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

from .._clients.kinds import is_cluster
from .._clients.redis_py import caches_replies
from .._clients.types import Client
from .._keys import fence_key
from .._transport.detect import effective_client, may_rewrite_keys, pinned
from .._transport.relay import Relay
from .._transport.slot_map import address_of
from .limiter import task_limiter, thread_limiter
from .request import Argument, CommandRequest, ScriptRequest, VerbatimRequest, encode_binary
from .request import Script as Script

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

QUERY_TIMEOUT = 30.0  # seconds for an asyncio query, even if the client's timeouts are longer
PTTL_NO_KEY, PTTL_NO_EXPIRY = -2, -1

# A cluster client sends a script to the primary even if it reads from replicas, and no client caches its result.
_READ_PRIMARY = "return redis.call(ARGV[1], KEYS[1])"

_NEXT_FENCING_TOKEN = """\
local NOT_HELD = 0
local US_PER_SECOND, US_PER_MS, MS_PER_DAY = 1000000, 1000, 24 * 60 * 60 * 1000

-- An owner label may follow the UUID.
local holder = redis.call('GET', {lock_key}) or ''
if string.sub(holder, 1, #uuid) ~= uuid then return NOT_HELD end

local time = redis.call('TIME')
local seconds, microseconds = time[1], time[2]
local previous = redis.call('GET', {fence_key}) or 0
local token = math.max(seconds * US_PER_SECOND + microseconds, previous + 1)

-- When the key expires, the clock is a day ahead of every token. tostring() would keep only 14 digits.
local expires_at = math.floor(token / US_PER_MS) + MS_PER_DAY
redis.call('SET', {fence_key}, string.format('%.0f', token), 'PXAT', string.format('%.0f', expires_at))
return token
"""
FENCE_SCRIPT = "local uuid = ARGV[1]\n" + _NEXT_FENCING_TOKEN.format(lock_key="KEYS[1]", fence_key="KEYS[2]")

# Answers all queries of a client that may rewrite keys. Such a client may rewrite only the commands of redis-py's lock,
# so this is sent like them: by EVALSHA with one key. Strings are percent-encoded to survive decode_responses.
_REWRITTEN = Script(f"""\
local key, operation = KEYS[1], ARGV[1]

local function escape(text)
  return text and (string.gsub(text, '[%%\\128-\\255]', function(byte)
    return string.format('%%%02x', string.byte(byte))
  end))
end

local function fence(lock_key, fence_key, uuid)
{_NEXT_FENCING_TOKEN.format(lock_key="lock_key", fence_key="fence_key")}end

if operation == 'KEY' then return escape(key) end
if operation == 'GET' then return escape(redis.call('GET', key)) end
if operation == 'PTTL' then return redis.call('PTTL', key) end
if operation == 'FENCE' then return fence(ARGV[2], ARGV[3], ARGV[4]) end
-- Any other operation only loads the script.
""")


@dataclass(slots=True)
class Query(Generic[T_co]):
    """A request about one lock, for `send` or `send_sync`."""

    name: Argument  # the lock's name, before the client rewrites it
    command: Sequence[Argument]  # for a client that leaves keys unchanged
    operation: Sequence[Argument]  # the arguments of the `_REWRITTEN` script, for any other client
    parse: Callable[[object], T_co]  # converts the reply, in which a string is always `bytes`


KEY_TTL = Script("return {redis.call('PTTL', KEYS[1])}")


def key_has_no_ttl(name: Argument) -> Query[bool]:
    """Query whether the lock's key exists and never expires."""
    return Query(name, ("PTTL", name), ("PTTL",), lambda reply: reply == PTTL_NO_EXPIRY)


def key_exists(name: Argument) -> Query[bool]:
    return Query(name, ("PTTL", name), ("PTTL",), lambda reply: reply != PTTL_NO_KEY)


def key_value(name: Argument) -> Query[bytes | None]:
    """Query the value of the lock's key. The result is None if the key does not exist."""
    return Query(name, ("GET", name), ("GET",), lambda reply: None if reply is None else _string(reply))


def written_key(name: Argument) -> Query[bytes]:
    """Query which key the server receives when the client is given `name`."""
    return Query(name, ("EVAL", "return KEYS[1]", "1", name), ("KEY",), _string)


def key_request(client: Client, name: Argument) -> tuple[object, ...]:
    """Return the arguments of `evalsha` with which `written_key` is sent."""
    return _REWRITTEN.sha, 1, encode_binary(client, name), "KEY"


def fencing_token(name: Argument, server_key: str, uuid: str, cluster: bool) -> Query[int | None]:
    """Request a new fencing token. The result is None if the key does not hold `uuid`.

    `server_key` is the key that was acquired: the lock's name, or the result of `resolve_key`.
    """
    arguments = server_key, fence_key(server_key, cluster), uuid
    return Query(name, ("EVAL", FENCE_SCRIPT, "2", *arguments), ("FENCE", *arguments), _token)


def can_send_sync(client: object) -> bool:
    """Tell whether `send_sync` works for the client of a synchronous lock. A relay needs `send` and an event loop."""
    return not isinstance(effective_client(client), Relay)


async def send(client: Client, query: Query[T], limit: float = QUERY_TIMEOUT) -> T:
    """Send a query through any client, and repeat it once if the connection was dead.

    `limit` is the timeout in seconds of the first attempt. It starts when the query gets its turn in the pool. The
    client's own errors are raised, without credentials.
    """
    request = _request_for(effective_client(client), query)
    limiter = task_limiter(request.client, request.node)
    try:
        return await limiter.run(functools.partial(request.send, limit))
    except UnicodeDecodeError:  # aioredis, and redis-py 5.0.0 with hiredis, ignore RAW_REPLY
        if isinstance(request.client, Relay):
            raise
    return await limiter.run(functools.partial(_script_request(request.client, query).send, QUERY_TIMEOUT))


async def run_script(
    client: Client,
    script: Script,
    keys: Sequence[str],
    arguments: Sequence[str],
    limit: float = QUERY_TIMEOUT,
) -> list[str]:
    """Like `send`, for a script that returns a flat array of integers and ASCII strings.

    `keys` are keys on the server, so the client does not rewrite them. The first selects the node of a cluster. The
    result has the elements of the reply as text.
    """
    client = effective_client(client)
    node = address_of(client, keys[0]) if is_cluster(client) else None
    request = VerbatimRequest(client, script, (str(len(keys)), *keys, *arguments), _texts, node)
    return await task_limiter(client, node).run(functools.partial(request.send, limit))


async def server_key_ttl(client: Client, key: str) -> int:
    """Return the PTTL of a key on the server, without letting the client rewrite it. Raises like `send`."""
    return int((await run_script(client, KEY_TTL, [key], []))[0])


def send_sync(client: Client, query: Query[T]) -> T:
    """Like `send`, on the calling thread. Only the client's own timeouts apply. Requires `can_send_sync(client)`."""
    client = pinned(client)
    request = _request_for(client, query)
    return thread_limiter(client, request.node).run(request.send_sync)


def _request_for(client: Client, query: Query[T]) -> CommandRequest[T]:
    """Choose the form in which this client sends a query."""
    if may_rewrite_keys(client):
        return _script_request(client, query)
    command, verb = query.command, query.command[0]
    node = address_of(client, query.name) if is_cluster(client) else None
    may_bypass_primary = node is not None or (verb == "GET" and caches_replies(client))
    if may_bypass_primary and verb != "EVAL":
        command = "EVAL", _READ_PRIMARY, "1", query.name, verb
    return CommandRequest(client, command, query.parse, node, binary_reply=verb == "GET")


def _script_request(client: Client, query: Query[T]) -> ScriptRequest[T]:
    return ScriptRequest(client, _REWRITTEN, (query.name, *query.operation), query.parse)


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
