"""Pass the new tokens of a streaming credential provider on to the connections of locks.

This is the only place that modifies an object of the client. A provider may support a single listener, which is the
client, and redis-py dispatches no event for a new token: it only calls `re_auth_callback` on each pool. So that method
is wrapped, once per pool. Its argument, result and exceptions pass through unchanged. Polling the provider instead may
send requests to the identity service.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable, Mapping
from typing import Protocol, TypeGuard

from .._core import _sessions
from .._state import PerPool


class Token(Protocol):
    """redis-py's `TokenInterface`."""

    def try_get(self, key: str) -> str: ...
    def get_value(self) -> str: ...


class _TokenReceiver(Protocol):
    """A connection pool, or a node of an asyncio cluster client."""

    connection_kwargs: Mapping[str, object]
    re_auth_callback: Callable[[Token], object]


_wrapped_pools: PerPool[bool] = PerPool()
_node_subclasses: dict[type, type] = {}


def forward_tokens(pool: object) -> None:
    """Make sessions authenticate again whenever this pool does. Further calls have no effect."""
    if not _receives_tokens(pool):
        return
    if not hasattr(pool, "__dict__"):
        # A cluster node has __slots__, so only a subclass can override a method.
        if type(pool) not in _node_subclasses.values():
            pool.__class__ = _node_subclass(type(pool))
    elif not _wrapped_pools.get(pool):
        _wrapped_pools.set(pool, True)
        # Weak, because a cycle would keep a dropped pool's sockets open until the next collection.
        reference, override = weakref.ref(pool), vars(pool).get("re_auth_callback")
        pool.re_auth_callback = functools.partial(_forward, reference, override)


def _receives_tokens(pool: object) -> TypeGuard[_TokenReceiver]:
    return hasattr(pool, "re_auth_callback")


def _forward(
    reference: weakref.ref[_TokenReceiver], override: Callable[[Token], object] | None, token: Token
) -> object:
    """Notify sessions, then call the pool's method, or the `override` that the application had set on the pool."""
    pool = reference()
    if pool is None:
        return None
    _notify_sessions(pool, token)
    return override(token) if override else _call_method(type(pool), pool, token)


def _node_subclass(base: type) -> type:
    def re_auth_callback(node: _TokenReceiver, token: Token) -> object:
        _notify_sessions(node, token)
        return _call_method(base, node, token)

    if base not in _node_subclasses:
        members = {"__slots__": (), "__module__": base.__module__, "re_auth_callback": re_auth_callback}
        _node_subclasses.setdefault(base, type(base.__name__, (base,), members))
    return _node_subclasses[base]


def _call_method(owner: type, pool: _TokenReceiver, token: Token) -> object:
    return owner.re_auth_callback(pool, token)  # type: ignore[attr-defined]


def _notify_sessions(pool: _TokenReceiver, token: Token) -> None:
    provider = pool.connection_kwargs.get("credential_provider")
    if provider is not None:
        for session in _sessions():
            session.route.reauthenticate(session, provider, (token.try_get("oid"), token.get_value()))
