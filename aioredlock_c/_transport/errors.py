"""What the exceptions of client libraries mean; and the one for a client that cannot be served."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator

# Errors of the resolver that a name is simply not there, as opposed to "try again".
_NO_NAME = frozenset(
    getattr(socket, name) for name in ("EAI_NONAME", "EAI_NODATA", "EAI_ADDRFAMILY") if hasattr(socket, name)
)
# Servers say so while something passes. The libraries make classes of some, without these words.
_PASSING = re.compile(
    r"\b(LOADING|BUSY|TRYAGAIN|CLUSTERDOWN|MASTERDOWN|NOREPLICAS|MISCONF|OOM|READONLY)\b|"
    r"^(TryAgain|ClusterDown|MasterDown|OutOfMemory|ReadOnly)Error:"
)

SUPPORTED = (
    "redis.asyncio.Redis or RedisCluster (redis-py 5.0 or later), valkey.asyncio.Valkey or ValkeyCluster (valkey-py), "
    "what Sentinel.master_for() of both returns, or aioredis.Redis (aioredis 2.0.1, on Python 3.10); "
    "any other by aioredlock_c.Relay"
)
CLIENTS = frozenset({"Redis", "Valkey", "RedisCluster", "ValkeyCluster"})


def names_of(error: BaseException) -> set[str]:
    """Of the error's classes. Each library has a ConnectionError of its own."""
    return {each.__name__ for each in type(error).__mro__}


def chain(error: BaseException | None) -> Iterator[BaseException]:
    """The error and what it came from."""
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__


def retold(error: Exception, text: str, default: type[Exception] = ConnectionError) -> Exception:
    """An exception of the same class with this text."""
    try:
        return type(error)(text)
    except Exception:  # its class wants other arguments
        return default(text)


def is_outage(error: BaseException) -> bool:
    """Does the client say that it cannot reach the server?"""
    names, lasting = names_of(error), {"AuthenticationError", "AuthorizationError", "MaxConnectionsError"}
    return not names.isdisjoint({"ConnectionError", "TimeoutError"}) and names.isdisjoint(lasting)


def is_final(error: Exception, known: bool) -> bool:
    """Is it something to be set right, as a wrong password, database, certificate, name or argument, and no weather?

    known: a server has served this client before: nothing is, but that the interpreter, or the loop's threads, end.
    """
    causes, names = list(chain(error)), names_of(error)
    ends = any(isinstance(each, RuntimeError) and "shutdown" in str(each) for each in causes)
    if known or ends:
        return ends
    if names.isdisjoint({"ConnectionError", "TimeoutError", "OSError"}):
        return not _PASSING.search(f"{type(error).__name__}: {error}")
    return any(
        names_of(cause) & {"AuthenticationError", "SSLCertVerificationError"}
        or (isinstance(cause, socket.gaierror) and cause.errno in _NO_NAME)
        for cause in causes
    )


def forbids_scripts(error: object) -> bool:
    """Does the server run no scripts, or none that could renew a lock? Redis 6 has other quotation marks."""
    return re.search(r"['`]eval['`]|scripting engine|non deterministic", str(error).lower()) is not None


def unsupported(redis: object, blocking: bool = False) -> TypeError:
    """The TypeError for a client that cannot be served. It names the type alone: a repr may show a password.

    blocking: a synchronous one is wanted.
    """
    kind = type(redis)
    name = f"{kind.__module__}.{kind.__qualname__}".removeprefix("builtins.")
    if isinstance(redis, type):
        name = f"the class {redis.__qualname__} itself"
    elif blocking:
        return TypeError(
            f"redis must be a synchronous client, not {name}: aioredlock_c.Lock takes those of asyncio"
        )
    elif any(base.__name__ in CLIENTS for base in kind.__mro__):
        name += " (a synchronous client: aioredlock_c.sync.Lock takes it)"
    return TypeError(f"redis must be an asyncio client, not {name}. Supported: {SUPPORTED}")
