"""Find out whether a server lets a new connection, or a relay, renew and release locks."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable

from .._clients.errors import is_transient

# Tries the commands of a release and a renewal on an unused key. Redis 6 may refuse a write after PTTL.
CAN_RENEW = """\
redis.call('DEL', KEYS[1])
redis.call('GET', KEYS[1])
redis.call('PEXPIRE', KEYS[1], string.format('%.0f', redis.call('PTTL', KEYS[1])))
"""
# The same for a key that cannot be declared. The server checks the permission for a command before it looks at the key.
MAY_RUN_COMMANDS = """\
for _, command in ipairs({{'DEL', ARGV[1]}, {'GET', ARGV[1]}, {'PTTL', ARGV[1]}, {'PEXPIRE', ARGV[1], '1'}}) do
  local reply = redis.pcall(unpack(command))
  if type(reply) == 'table' and string.find(reply.err or '', ' run th') then return reply end
end
"""

# The ACL does not cover the unused key, or another node has it. Client libraries turn some error codes into classes.
_KEY_ERROR = re.compile(r"permissions to access|can't access|\b(MOVED|ASK|CROSSSLOT|MovedError|AskError)\b")
_COMMAND_DENIED = re.compile(r"can't run this command|no permissions to run the")
_COMMAND_UNKNOWN = re.compile(r"Unknown (Redis )?command called from")


def denies_command(error: object) -> bool:
    """Tell whether an error says that the ACL user may not run a command, as opposed to accessing a key."""
    return _COMMAND_DENIED.search(str(error)) is not None


def refuses_command(error: object) -> bool:
    """Like `denies_command`, but also true for a command of a script that the server does not have."""
    return denies_command(error) or _COMMAND_UNKNOWN.search(str(error)) is not None


async def find_refusal(error_of: Callable[[str, int], Awaitable[Exception | None]]) -> Exception | None:
    """Return the error with which the server would refuse every renewal or release, if there is one.

    Args:
        error_of: Runs a script with an unused key as its only argument, and returns the error reply, if any. It gets
            the script and the number of declared keys.
    """
    error = await error_of(CAN_RENEW, 1)
    if error is not None and _KEY_ERROR.search(f"{type(error).__name__}: {error}"):
        error = await error_of(MAY_RUN_COMMANDS, 0)
        return error if denies_command(error) else None
    return None if error is None or is_transient(error) else error
