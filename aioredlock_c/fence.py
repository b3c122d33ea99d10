"""Fencing numbers: who has had a lock since has a higher one. The documentation has the recipe."""

from __future__ import annotations

from typing import Any

from . import arguments
from ._session.probe import queue_of
from ._transport.detect import ask
from .exceptions import LockLostError, lock_error

# The server's clock in microseconds, or the last number + 1. F is kept until a day after the clock has passed the
# number: where it is gone, the clock is above all that it had. Lua's own way from numbers to text keeps 14 digits.
#     KEYS: K, F. ARGV: the uuid; an owner's label may stand behind it in K.
FENCE = """\
if string.sub(redis.call('GET', KEYS[1]) or '', 1, 36) ~= ARGV[1] then return 0 end
local time, last = redis.call('TIME'), redis.call('GET', KEYS[2]) or 0
local number = math.max(time[1] * 1000000 + time[2], last + 1)
redis.call('SET', KEYS[2], string.format('%.0f', number), 'PXAT', math.floor(number / 1000) + 86400000)
return number
"""


async def number_of(lock: Any) -> int:
    """See `fence` of the locks."""
    lock.ensure_held()
    beside = queue_of(lock.name, lock._session.route.is_cluster).removesuffix("queue")  # "nightly:arl-"
    script = (FENCE, "2", lock.name, f"{beside}fence", lock.uuid())
    number = int(await ask(lock.redis, "EVAL", lock.name, *script))
    if number == 0:  # the engine does not know that yet: it asks, and raises with the reason
        await lock._extend_lease(arguments.LEASE_LEAST)
        raise lock_error(LockLostError, lock, "is not held on the server that its client asks")
    lock.ensure_held()  # else the token, and with it the number, may belong to the next task by now
    return number
