"""Choose the key in which a protected server records its term: since when it has been the primary."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TypeAlias

from .._clients.addresses import Address
from .._core import _scripts
from .._keys import LEGACY_TERM_KEY, TERM_KEY, cluster_term_key, tagged_term_key
from .._log import log
from .._transport.base import Route
from .._transport.resp import ErrorReply, Link, pipeline
from .shards import require_one_shard, send_all

CANDIDATE_BATCHES = (range(16), range(16, 128), range(128, 1024))  # the numbers of a cluster's term keys

# Returns the server's error for each key, or "" if it can be read. The `check` command passes its own.
ErrorsOf: TypeAlias = Callable[[list[bytes]], Awaitable[list[str]]]


def term_command(term_key: bytes, replicas: int) -> tuple[object, ...]:
    """Return the command that begins or reads a term, as the engine would send it."""
    script, _ = _scripts()["LEGACY_TERM" if term_key == LEGACY_TERM_KEY else "TERM"]
    return "EVAL", script, 1, term_key, replicas


async def find_term_key(link: Link, route: Route, name: str) -> bytes:
    """Return the term key for a new connection: on a cluster, the first of the numbered keys that the node serves.

    The node itself is asked, because the client's slot map may be outdated. `name` is any lock's name on that node.

    Raises:
        Exception: The client library's error, if the connection fails or leads to several shards.
    """
    if route.is_cluster:
        term_key = await _choose_on_cluster(link, route, name)
    else:
        term_key = await standalone_term_key(partial(_errors_of, link, route))
    await require_one_shard(link, route, term_key)
    return term_key


async def begin_terms(route: Route, primaries: Iterable[Address], name: str, replicas: int) -> None:
    """Begin the terms of a cluster's other primaries, so that their grace periods do not follow one another."""

    async def begin(host: str, port: int) -> None:
        try:
            link = await route.connect(**route.cached_credentials, host=host, port=port)
            try:
                term_key = await _choose_on_cluster(link, route, name)
                await pipeline(link, [term_command(term_key, replicas)], route.reply_timeout)
            finally:
                link.transport.abort()
        except Exception as error:  # the first lock on that node begins its term, or reports the error
            log.debug("could not begin the grace period of %s:%d: %s", host, port, route.redact(repr(error)))

    await asyncio.gather(*(begin(*address) for address in primaries))


async def standalone_term_key(errors_of: ErrorsOf) -> bytes:
    """Return the term key outside a cluster: that of version 0.3 if the user's ACL allows only that one."""
    current, legacy = await errors_of([TERM_KEY, LEGACY_TERM_KEY])
    return LEGACY_TERM_KEY if current.startswith("NOPERM") and not legacy else TERM_KEY


async def first_served_key(errors_of: ErrorsOf, key_of: Callable[[int], bytes]) -> bytes | None:
    """Return the first of the numbered keys that a cluster node serves, or None if it has very few slots."""
    for numbers in CANDIDATE_BATCHES:
        keys = [key_of(number) for number in numbers]
        for key, error in zip(keys, await errors_of(keys), strict=True):
            # The first lock reports other errors, such as a missing permission.
            if not error.startswith(("MOVED", "ASK", "CLUSTERDOWN")):
                return key
    return None


async def _choose_on_cluster(link: Link, route: Route, name: str) -> bytes:
    key = await first_served_key(partial(_errors_of, link, route), cluster_term_key)
    return key or tagged_term_key(route.sample_key(name))


async def _errors_of(link: Link, route: Route, keys: list[bytes]) -> list[str]:
    """Return the server's error for each key, or "" if it can be read."""
    replies = await send_all(link, route, [("PTTL", key) for key in keys])
    return [reply if isinstance(reply, ErrorReply) else "" for reply in replies]
