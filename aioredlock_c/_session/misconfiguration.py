"""Warn when a new connection finds that the use of `protect_locks` does not fit the server or other processes.

Nothing here affects a lock: every error reply is ignored.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable

from .. import _keys
from .._log import log
from .._state import PerPool
from .._transport.base import Route
from .._transport.resp import Link
from .protection import Protection
from .shards import send_all
from .term_key import CANDIDATE_BATCHES

# Stores our arguments of protect_locks(). Returns those of the previous client, and the number of replicas online.
EXCHANGE_SETTINGS = """\
local key, mine = KEYS[1], ARGV[1]
local stored = redis.pcall('GET', key)
local theirs = type(stored) == 'string' and string.match(stored, '^replicas=%d+, grace=[%de.+-]+$')
if not stored or theirs and theirs ~= mine then redis.pcall('SET', key, mine) end
local _, online = string.gsub(redis.call('INFO', 'replication'), 'state=online', '')
return {theirs or mine, online}
"""

_warned: PerPool[set[str]] = PerPool()  # the messages that have been logged


def _warn_once(client: object, message: str, *arguments: object) -> None:
    if client is not None and message not in (messages := _warned.setdefault(client, set())):
        messages.add(message)
        log.warning(message, *arguments)


def term_keys_of(route: Route) -> list[str]:
    """Return the keys in which protected clients of any version probably record this server's term."""
    if not route.is_cluster:
        return [_keys.TERM_KEY.decode(), _keys.LEGACY_TERM_KEY.decode()]
    keys: list[str] = []
    for key_of in _keys.cluster_term_key, _keys.legacy_cluster_term_key:
        candidates = (key_of(number).decode() for number in itertools.chain(*CANDIDATE_BATCHES))
        keys += itertools.islice(filter(route.serves, candidates), 1)
    return keys


def warn_of_missing_protection(client: object) -> None:
    """Warn that an unprotected client shares its database with protected ones."""
    _warn_once(
        client,
        "this client's locks are not protected, but other clients of its server use protect_locks(), so a "
        "failover can give a shared lock two holders. Call protect_locks() for each connection pool: every "
        "master_for() and from_url() creates a new one. If no client is protected any more, delete the "
        f"keys {_keys.TERM_KEY_PATTERN}",
    )


async def compare_settings(
    link: Link, route: Route, client: Callable[[], object], protection: Protection
) -> None:
    """Warn if a protected connection's values are too low for its server, or differ from those of other clients.

    This raises the client library's error if the connection fails.
    """
    if link.term_key == _keys.LEGACY_TERM_KEY:
        _warn_once(
            client(),
            "this user may access only the key arl-term, so protect_locks() does not cover replicas that move "
            f"between primaries. Allow ~{_keys.TERM_KEY_PATTERN}",
        )
        return
    mine = f"replicas={protection.replicas}, grace={float(protection.grace)}"
    command = "EVAL", EXCHANGE_SETTINGS, 1, _keys.settings_key(link.term_key), mine
    match await send_all(link, route, [command]):
        case [[bytes(theirs), int(online)]]:
            if theirs != mine.encode():
                _warn_once(
                    client(),
                    "protect_locks() has %s here, but the client that connected before had %s. A lock that they "
                    "share can have two holders after a failover: use the same values in every process",
                    mine,
                    theirs.decode(errors="replace"),
                )
            if protection.replicas < (online + 1) // 2:
                _warn_once(
                    client(),
                    "protect_locks(replicas=%d) is too low for the %d connected servers: a lock can have two "
                    "holders if the former primary is still running after a failover. Use replicas=%d, or more if "
                    "there are further servers",
                    protection.replicas,
                    online + 1,
                    (online + 1) // 2,
                )
