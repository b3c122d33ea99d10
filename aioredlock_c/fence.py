"""Fencing numbers: who has had a lock since has a higher one. The documentation has the recipe."""

from __future__ import annotations

from typing import Any

from . import arguments
from ._transport.queries import fencing_token, send
from .exceptions import LockLostError, lock_error


async def number_of(lock: Any) -> int:
    """See `fence` of the locks."""
    lock.ensure_held()
    query = fencing_token(lock.name, lock.name, lock.uuid(), lock._session.route.is_cluster)
    number = await send(lock.redis, query)
    if number is None:  # the engine does not know that yet: it asks, and raises with the reason
        await lock._extend_lease(arguments.LEASE_LEAST)
        raise lock_error(LockLostError, lock, "is not held on the server that its client asks")
    lock.ensure_held()  # else the token, and with it the number, may belong to the next task by now
    return number
