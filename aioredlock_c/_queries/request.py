"""Send one command through the application's client, with timeouts, one retry, and no credentials in errors."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Generic, TypeVar
from urllib.parse import unquote_to_bytes

from .._clients.addresses import Address
from .._clients.blocking import awaited
from .._clients.cluster import routable
from .._clients.cluster_calls import call_node
from .._clients.errors import NO_REPLY, explain_denial, failed_to_connect, is_outage, names_of
from .._clients.kinds import is_blocking, is_cluster
from .._clients.overrides import verbatim_executor
from .._clients.redact import hidden
from .._clients.redis_py import RAW_REPLY, encoding_of, errors_of, settings_of, text_of
from .._clients.types import Client, awaitable_reply
from .._compat.cpython import raised_by_signal_handler
from .._compat.event_loop import timeout
from .._compat.threads import in_thread
from .._pinned import class_of
from .._transport.relay import Relay
from .._transport.slot_map import is_connected

T = TypeVar("T")
Argument = str | bytes

RETRY_TIMEOUT = 1.0  # seconds for the second attempt, which only serves to replace a dead connection


class Script:
    """A Lua script. It must tolerate being executed twice, or long after its caller has given up."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.sha = hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()


class CommandRequest(Generic[T]):
    """A plain command. Subclasses change what one attempt sends.

    Args:
        parse: converts the reply, in which a string is always `bytes`.
        node: the key's cluster node, if it is known. Each node has its own pool and its own outages.
        binary_reply: whether the reply may be binary, so that the client must not decode it.
    """

    def __init__(
        self,
        client: Client,
        arguments: Sequence[Argument],
        parse: Callable[[object], T],
        node: Address | None = None,
        binary_reply: bool = False,
    ) -> None:
        self.client, self.node, self._parse_bytes, self._binary_reply = client, node, parse, binary_reply
        self._arguments = [each if each.isascii() else encode_binary(client, each) for each in arguments]

    async def send(self, first_limit: float) -> T:
        """Return the parsed reply, and try again once after an outage. A synchronous client runs on a new thread."""
        handled = sys.exc_info()[1]
        failures: list[Exception] = []
        for limit in first_limit, RETRY_TIMEOUT:
            try:
                async with timeout(limit):
                    if not is_blocking(self.client):
                        return self._parse(await self._execute())
                    if self.node is not None:
                        reply = await call_node(self.client, self.node, self._execute_sync, is_connected)
                        return self._parse(reply)
                    return self._parse(await in_thread(self._execute_sync, lambda reply: None))
            except Exception as error:
                failures.append(error)
            if not is_outage(failures[-1]):
                break
        first, failure = failures[0], failures[-1]
        if type(failure) is asyncio.TimeoutError:
            # The retry's short limit may interrupt the client's own backoff, and must not hide a refused connection.
            no_reply = errors_of(class_of(self.client)).TimeoutError(NO_REPLY)
            failure = first if failed_to_connect(first) else no_reply
        raise self._explained(hidden(failure, await _credentials(self.client), handled))

    def send_sync(self) -> T:
        """Like `send`, on the calling thread. A failure to connect is not repeated."""
        for _ in range(2):
            try:
                return self._parse(self._execute_sync())
            except Exception as error:
                if raised_by_signal_handler(error):  # a handler's TimeoutError would look like an outage
                    raise
                failure = error
            if not is_outage(failure) or failed_to_connect(failure):
                break
        raise self._explained(hidden(failure, _credentials_sync(self.client), sys.exc_info()[1]))

    def _explained(self, error: Exception) -> Exception:
        """Add the remedy for a missing permission. A relay's exception belongs to the application."""
        return error if isinstance(self.client, Relay) else explain_denial(error)

    def _call(self) -> object:
        command = self._arguments if self.node is None else routable(self._arguments)
        if self._binary_reply and settings_of(self.client).get("decode_responses"):
            return self.client.execute_command(*command, **RAW_REPLY)
        return self.client.execute_command(*command)

    def _execute_sync(self) -> object:
        return self._call()

    async def _execute(self) -> object:
        return await awaitable_reply(self._call())

    def _parse(self, reply: object) -> T:
        if isinstance(reply, str):
            reply = reply.encode(encoding_of(self.client), "surrogateescape")
        return self._parse_bytes(reply)


class ScriptRequest(CommandRequest[T]):
    """EVALSHA with one key, which the client may rewrite. The script percent-encodes its strings.

    If the server lacks the script, it is loaded by an EVAL with the operation LOAD, which does nothing else.
    """

    def __init__(
        self, client: Client, script: Script, arguments: Sequence[Argument], parse: Callable[[object], T]
    ) -> None:
        super().__init__(client, arguments, parse)
        self._script = script

    def _call(self) -> object:
        # The override that rewrites keys may be in `evalsha`. A relay has only `execute_command`.
        by_name = functools.partial(self.client.execute_command, "EVALSHA")
        evalsha = getattr(self.client, "evalsha", None) or by_name
        return evalsha(self._script.sha, 1, *self._arguments)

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
        return self._parse_bytes(unquote_to_bytes(reply) if isinstance(reply, str | bytes) else reply)

    def _script_loaders(self) -> list[Callable[[], object]]:
        """Return two ways to load the script, in the order to try them. EVAL needs no SCRIPT LOAD permission."""
        run = functools.partial(self.client.execute_command, "EVAL", self._script.text)
        with_key = functools.partial(run, 1, self._arguments[0], "LOAD")
        if is_cluster(self.client):  # the key leads to the wrong node if the client does not rewrite EVAL
            return [with_key, functools.partial(run, 0, "LOAD", target_nodes="primaries")]
        return [functools.partial(run, 0, "LOAD"), with_key]  # an ACL may forbid the key; a proxy may need it


class VerbatimRequest(CommandRequest[T]):
    """A script whose keys the client must not rewrite. If the server lacks it, it is sent again with EVAL."""

    def __init__(
        self,
        client: Client,
        script: Script,
        arguments: Sequence[str],
        parse: Callable[[object], T],
        node: Address | None,
    ) -> None:
        super().__init__(client, arguments, parse, node)
        self._script = script

    def _evaluate(self, *script: str) -> object:
        command = (*script, *self._arguments)
        return verbatim_executor(self.client)(*(command if self.node is None else routable(command)))

    def _execute_sync(self) -> object:
        with _suppress_error("NoScriptError"):
            return self._evaluate("EVALSHA", self._script.sha)
        return self._evaluate("EVAL", self._script.text)

    async def _execute(self) -> object:
        if not isinstance(self.client, Relay):  # a relay's exception for NOSCRIPT is unknown
            with _suppress_error("NoScriptError"):
                return await awaitable_reply(self._evaluate("EVALSHA", self._script.sha))
        return await awaitable_reply(self._evaluate("EVAL", self._script.text))


def encode_binary(client: Client, value: Argument) -> Argument:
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


def _credentials_sync(client: object) -> Sequence[str]:
    """Return the client's user name and password, to redact them from an error."""
    settings = settings_of(client)
    fetch = getattr(settings.get("credential_provider"), "get_credentials", None)
    if fetch is None:
        return [text_of(settings.get(name) or "") for name in ("username", "password")]
    try:
        return [text_of(part) for part in fetch()]
    except Exception as error:  # probably the error that the client has just raised
        if raised_by_signal_handler(error):
            raise
        return ()


async def _credentials(client: object) -> Sequence[str]:
    provider = settings_of(client).get("credential_provider")
    fetch = getattr(provider, "get_credentials_async", None) or getattr(provider, "get_credentials", None)
    if fetch is None:
        return _credentials_sync(client)
    try:
        credentials = await awaited(fetch)
    except Exception:
        return ()
    return [text_of(part) for part in credentials] if isinstance(credentials, Iterable) else ()
