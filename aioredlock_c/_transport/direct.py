"""The usual way: a socket of asyncio's, opened by the client's own connection class over TCP, TLS or a Unix socket.

The libraries are not imported: what is needed of them is found through that class.
"""

from __future__ import annotations

import contextlib
import copy
import weakref
from collections.abc import Sequence
from typing import Any

from .._core import Session
from .addresses import AddressChooser
from .base import Route
from .blocking import blocks
from .connect import connect
from .reauth import forward_tokens
from .redact import hide
from .resp import Link, Refusal, ask, packed
from .retries import retries_of, time_of

LONGEST_TIMEOUT = 1e6  # seconds; a longer one (infinity too) is cut to this
FAILOVER = 4.5  # seconds: so long retries go on at least where a replica will take over

# Arguments of a pool's connections that ours gets otherwise: they need RESP3, or hold on to the pool.
_REPLACED: dict[str, object] = {
    "maint_notifications_config": None,
    "maint_notifications_pool_handler": None,
    "oss_cluster_maint_notifications_handler": None,
    "event_dispatcher": None,
    "cache_enabled": False,
    "client_cache": None,
}


class DirectRoute(Route):
    """See the module."""

    def __init__(self, pool: Any, errors: Any) -> None:
        """Raises AttributeError where anything is missing that our connections will need."""
        self.pool = weakref.ref(pool)  # dead once the user has let go of the client
        self._connection_class = pool.connection_class
        self._kwargs = _kwargs_of(pool)
        self.errors = errors
        self.addresses = AddressChooser(errors.__name__.partition(".")[0])
        # A pool made from a URL holds neither timeouts nor a retry policy: a connection made with it does.
        sample = _make(self._connection_class, self._kwargs)
        for name in ("_connect", "_sock") if blocks(sample) else ("_connect", "_reader", "_writer"):
            getattr(sample, name)
        self.reply_timeout = _seconds(getattr(sample, "socket_timeout", None), self.reply_timeout)
        connect_timeout = _seconds(getattr(sample, "socket_connect_timeout", None), self.reply_timeout)
        self.dial_timeout = connect_timeout + self.reply_timeout / 2
        self.patience = time_of(getattr(sample, "retry", None))
        self.retries = retries_of(getattr(sample, "retry", None))
        self._parser = sample._parser
        self._login: Sequence[str] = ()  # the last one
        self._provider: object = self._kwargs.get("credential_provider")

    def readable(self, text: str) -> str:
        return hide(text, self._login)

    def server_error(self, text: str) -> Exception:
        text = self.readable(text)
        code, _, rest = text.partition(" ")
        classes = {name.lower(): each for name, each in vars(self.errors).items()}
        try:
            error = self._parser.parse_error(text)
            # Older libraries have a MovedError, but use it in their cluster clients alone.
            name = f"{code.lower()}error"
            if type(error) is self.errors.ResponseError and code.isupper() and name in classes:
                error = classes[name](rest)
        except Exception:  # a text that the library cannot take apart, such as MOVED without an address
            error = None
        return error if isinstance(error, Exception) else super().server_error(text)

    # ---- connecting ----

    def make_connection(self, **replaced: Any) -> Any:
        """Not opened; it never retries. Made with the pool's present arguments (a password may have been changed) while
        the pool lives."""
        pool = self.pool()
        kwargs = self._kwargs if pool is None else _kwargs_of(pool)
        self._provider = kwargs.get("credential_provider")
        if pool is not None and hasattr(self._provider, "on_next"):
            for each in getattr(pool, "pools", [pool]):  # a cluster has several
                forward_tokens(each)
        connection = _make(self._connection_class, {**kwargs, **replaced})
        retry = getattr(connection, "retry", None)
        if retry is not None:
            connection.retry = copy.copy(retry)  # a custom connection class may share its policy
            connection.retry._retries = 0  # redis-py 5.0.0 has no method for it
        return connection

    async def connect(self, **replaced: Any) -> Link:
        connection = self.make_connection(**replaced)
        link, self._login = await connect(connection, self)
        if getattr(connection, "credential_provider", None) is not None:
            self._keep_login()
        return link

    def has_failed(self, session: Session) -> None:
        self.addresses.report_failure()

    def _keep_login(self) -> None:
        user, password = self._login if self._login[1:] else (None, *self._login)
        self.login = {"credential_provider": None, "username": user, "password": password}

    async def greet(self, link: Link) -> None:
        """Sends what this route adds on each connection after the login."""

    async def ask(self, link: Link, *command: object) -> Any:
        """The answer to one command. Raises the client's errors."""
        (answer,) = await ask(link, [command], self.reply_timeout)
        if isinstance(answer, Refusal):
            raise self.server_error(answer)
        if isinstance(answer, Exception):
            raise self.errors.ConnectionError(f"no answer: {answer!r}") from answer
        return answer

    def log_in_again(self, session: Session, provider: object, login: Sequence[str]) -> None:
        """The client's provider has other credentials: a session that uses it logs in with them, too."""
        # This runs inside the token callback of any client: it must not call into ours, which may be closed.
        if self._provider is not provider or login == self._login:
            return
        self._login = login
        self._keep_login()
        with contextlib.suppress(RuntimeError):  # its loop is closed
            session.loop.call_soon_threadsafe(session.log_in, packed("AUTH", *login))


def _kwargs_of(pool: Any) -> dict[str, Any]:
    """A copy of what a pool makes its connections with, without what ours must not have."""
    kwargs = dict(pool.connection_kwargs)
    kwargs.update({name: value for name, value in _REPLACED.items() if name in kwargs})
    if isinstance(kwargs.get("retry_on_error"), list):
        kwargs["retry_on_error"] = list(kwargs["retry_on_error"])  # each connection appends to it
    return kwargs


def _make(connection_class: type[Any], kwargs: dict[str, Any]) -> Any:
    """A connection that is not opened, and speaks RESP2 where it can."""
    try:
        return connection_class(**{**kwargs, "protocol": 2})
    except TypeError:
        # aioredis, and subclasses that take no protocol; what else is wrong is raised again here.
        return connection_class(**kwargs)


def _seconds(timeout: float | None, default: float) -> float:
    return min(float(timeout), LONGEST_TIMEOUT) if timeout and timeout > 0 else default
