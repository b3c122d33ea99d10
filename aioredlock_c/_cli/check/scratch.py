"""Try commands on one primary without changing it, and turn their errors into findings.

Only random scratch keys are written. The script that writes a key also deletes it, so that no key is left even if the
connection breaks.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Sequence

from redis.crc import REDIS_CLUSTER_HASH_SLOTS
from redis.exceptions import NoPermissionError, RedisError, ResponseError

from ..._admin.database import Database
from ..._admin.node import Command, NodeConnection, expect, is_not_served, redirect_in
from ..._keys import check_prefix
from .findings import Finding, Status

MAX_NAME_ATTEMPTS = 20 * REDIS_CLUSTER_HASH_SLOTS  # enough for a node with a single slot

# The server checks the permission for every declared key, although the script accesses none.
DECLARE = "return 0"
# In ARGV, each command follows the number of its words. Returns the verb and the error of those that fail.
_TRY_COMMANDS = """\
redis.call('DEL', unpack(KEYS)) -- fail before anything is written if it could not be deleted
local errors, at = {}, 1
while ARGV[at] do
  local last = at + ARGV[at]
  local reply = redis.pcall(unpack(ARGV, at + 1, last))
  if type(reply) == 'table' and reply.err then table.insert(errors, {ARGV[at + 1], reply.err}) end
  at = last + 1
end
redis.call('DEL', unpack(KEYS))
return errors
"""
# The end of an error reply that repeats the command's arguments or the script's digest.
_ECHO = re.compile(r", with args beginning.*| script: \w{40}.*", re.DOTALL)
# The remedy for an error whose class name or text contains the key.
_REMEDIES = {
    "OutOfMemory": "free memory or raise maxmemory",
    "ReadOnly": "use the URL of the primary",
    "NOREPLICAS": "bring the replicas online, or lower min-replicas-to-write",
    "MISCONF": "fix the persistence error in the server's log",
    "BUSY": "end the running script",
    "ConnectionError": "if this is a proxy, connect to the server itself",
    "cluster is down": "restore the failed nodes",
    "same slot": "use a name with a hash tag",
}


def denies_key(reply: object) -> bool:
    """Return whether a reply says that the user may not access a key, as opposed to a command."""
    return isinstance(reply, NoPermissionError) and "to access" in str(reply)


def _is_moving(error: RedisError) -> bool:
    return redirect_in(error) is not None or "during rehashing" in str(error)


class Scratch:
    """An unused lock name on one primary.

    Args:
        node: A primary that owns a slot; the slot of `lock_name`, if that has a hash tag.
        lock_name: One of the application's locks, for a user whose keys are restricted.

    Attributes:
        name: The unused name. It starts with `lock_name`.
        sample_name: The name whose keys the user must be allowed to access: `lock_name`, or else `name`.
    """

    def __init__(self, database: Database, node: NodeConnection, lock_name: str | None) -> None:
        self.database, self.node, self.lock_name = database, node, lock_name
        self.name = self.random_name(check_prefix(lock_name))
        self.key = database.encode(self.name)
        self.sample_name = lock_name or self.name

    def serves(self, name: str) -> bool:
        """Return whether a key or a shard channel is in one of the node's slots."""
        return self.database.node_of(self.database.encode(name)) is self.node

    def random_name(self, prefix: str) -> str:
        """Return a name in one of the node's slots."""
        for _ in range(MAX_NAME_ATTEMPTS):
            if self.serves(name := prefix + secrets.token_hex(8)):
                break
        return name

    async def access_error(self, *keys: str) -> RedisError | None:
        """Return the error if the user may not use these keys of one slot. They are neither read nor written."""
        reply = await self.node.attempt("EVAL", DECLARE, len(keys), *map(self.database.encode, keys))
        # Permissions are checked before a redirection, so the keys need not be on this node.
        if not isinstance(reply, RedisError) or is_not_served(reply) or _is_moving(reply):
            return None
        return reply

    async def errors_of(self, commands: Sequence[Command]) -> dict[str, RedisError]:
        """Send commands that create no key, and return the first error of each verb."""
        errors: dict[str, RedisError] = {}
        for command in commands:
            if isinstance(reply := await self.node.attempt(*command), RedisError):
                errors.setdefault(str(command[0]), reply)
        return errors

    async def errors_in_script(
        self, keys: Sequence[str], commands: Sequence[Sequence[str]]
    ) -> dict[str, RedisError]:
        """Run commands in one script, which then deletes `keys`.

        Returns:
            The errors by verb. If the script itself fails, every verb has that error.
        """
        arguments = (word for command in commands for word in (str(len(command)), *command))
        words = map(self.database.encode, (*keys, *arguments))
        reply = await self.node.attempt("EVAL", _TRY_COMMANDS, len(keys), *words)
        if isinstance(reply, RedisError):
            return {verb: reply for verb, *_ in commands}
        return {
            verb.decode(): ResponseError(text.decode(errors="replace")) for verb, text in expect(reply, list)
        }

    def problem(self, check: str, status: Status, effect: str, error: RedisError, remedy: str) -> Finding:
        """Describe a failed trial. `remedy` applies unless the error has a more specific one."""
        if _is_moving(error):
            return Finding(check, Status.UNKNOWN, "the slot of the scratch key is moving", "check again")
        reason = _ECHO.sub("", self.database.describe(error))
        remedy = next((text for part, text in _REMEDIES.items() if part in reason), remedy)
        return Finding(check, status, f"{effect} ({reason})", remedy)
