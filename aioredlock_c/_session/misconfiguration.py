"""Warn when a new connection finds that the use of `protect_locks` does not fit the server or other processes.

Nothing here affects a lock: every error reply is ignored.
"""

from __future__ import annotations

import weakref

from .._keys import LEGACY_TERM_KEY, TERM_KEY, cluster_term_key, legacy_cluster_term_key, settings_key
from .._log import log
from .._transport.base import Route
from .._transport.resp import Link, pipeline
from .protection import Protection

MAX_TERM_KEYS = 1024  # that are candidates on a cluster

# The keys are not declared, so that the server accepts the script from a user who may not read them. Asking first
# keeps them out of ACL LOG, from Redis 7 on.
FIND_TERM = """\
for _, key in ipairs(ARGV) do
  if not redis.acl_check_cmd or redis.acl_check_cmd('GET', key) then
    local value = redis.pcall('GET', key)
    if type(value) == 'string' and string.find(value, '^%x+ .*%d$') then return key end
  end
end
"""
# Returns the values of the client that connected before, and the number of replicas that are online.
EXCHANGE_SETTINGS = """\
local key, mine = KEYS[1], ARGV[1]
local stored = redis.pcall('GET', key)
local theirs = type(stored) == 'string' and string.match(stored, '^replicas=%d+, grace=[%de.+-]+$')
if not stored or theirs and theirs ~= mine then redis.pcall('SET', key, mine) end
local _, online = string.gsub(redis.call('INFO', 'replication'), 'state=online', '')
return {theirs or mine, online}
"""

_warned: weakref.WeakKeyDictionary[object, set[str]] = weakref.WeakKeyDictionary()  # the messages, by client


def _warn_once(client: object, message: str, *arguments: object) -> None:
    if client is not None and message not in (messages := _warned.setdefault(client, set())):
        messages.add(message)
        log.warning(message, *arguments)


def find_term_command(route: Route, name: str) -> list[object]:
    """Return the command with which an unprotected connection looks for a term. Pass its reply to `on_term_found`."""
    keys = [TERM_KEY, LEGACY_TERM_KEY]
    if route.is_cluster:
        candidates = (
            map(key_of, range(MAX_TERM_KEYS)) for key_of in (cluster_term_key, legacy_cluster_term_key)
        )
        keys = [next((key for key in each if route.serves(key.decode())), b"") for each in candidates]
    return ["EVAL", FIND_TERM, 1, name, *filter(None, keys)]


def on_term_found(client: object, reply: object) -> None:
    """Warn if other clients of an unprotected client's database are protected."""
    if isinstance(reply, bytes) and reply.startswith(LEGACY_TERM_KEY):
        _warn_once(
            client,
            "this client's locks are not protected, but other clients of its server use protect_locks(), so a "
            "failover can give a shared lock two holders. Call protect_locks() for each connection pool: every "
            "master_for() and from_url() creates a new one. If no client is protected any more, delete the keys "
            "arl-term*",
        )


async def compare_settings(link: Link, route: Route, client: object, protection: Protection) -> None:
    """Warn if a protected connection's values are too low for its server, or differ from those of other clients.

    Raises:
        Exception: The client library's error, if the connection fails.
    """
    if link.term_key == LEGACY_TERM_KEY:
        _warn_once(
            client,
            "this user may access only the key arl-term, so protect_locks() does not cover replicas that move "
            "between primaries. Allow ~arl-term*",
        )
        return
    mine = f"replicas={protection.replicas}, grace={protection.grace!r}"
    command = "EVAL", EXCHANGE_SETTINGS, 1, settings_key(link.term_key), mine
    match await pipeline(link, [command], route.reply_timeout):
        case [Exception() as error]:
            raise route.no_reply_error("EVAL", type(error))
        case [[bytes(theirs), int(online)]]:
            if theirs != mine.encode():
                _warn_once(
                    client,
                    "protect_locks() has %s here, but the client that connected before had %s. A lock that they "
                    "share can have two holders after a failover: use the same values in every process",
                    mine,
                    theirs.decode(errors="replace"),
                )
            if protection.replicas < (online + 1) // 2:
                _warn_once(
                    client,
                    "protect_locks(replicas=%d) is too low for the %d connected servers: a lock can have two "
                    "holders if the former primary is still running after a failover. Use replicas=%d, or more if "
                    "there are further servers",
                    protection.replicas,
                    online + 1,
                    (online + 1) // 2,
                )
