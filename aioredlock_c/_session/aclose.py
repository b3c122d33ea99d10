"""`aclose`, and the record of its calls, by which an acquisition notices one that came between two of its steps."""

from __future__ import annotations

import asyncio
import itertools

from .._clients.types import Client
from .._compat.event_loop import require_loop
from .._compat.weak import WeakKeys
from .._core import _session_of
from .._state import PerPool
from .._transport.detect import effective_pool, pools_of
from .session import Session

# Each call of `aclose` and each acquisition draws a number. A clock may be too coarse to tell which came first.
moments = itertools.count(1)
_closed_at: PerPool[WeakKeys[asyncio.AbstractEventLoop, int]] = PerPool()


def was_closed_since(redis: Client, moment: int) -> bool:
    """Tell whether the running loop has called `aclose` for a client's pool since `moment` was drawn."""
    by_loop = _closed_at.get(effective_pool(redis))
    return by_loop is not None and (by_loop.get(require_loop()) or 0) > moment


async def aclose(redis: object) -> None:
    """Release the locks that the running event loop holds through a client, and close their connection.

    Locks with a `timeout` are released too, and pending acquisitions on this loop raise the client's `ConnectionError`.
    The client itself stays open, and a later acquisition reconnects.

    Calling this is optional: the connection also closes when it is idle, when the client is garbage collected, and when
    the loop shuts down.

    Args:
        redis: The asyncio client that the locks use.

    Raises:
        TypeError: The client is synchronous or is not supported.
    """
    pools, owner = pools_of(redis), effective_pool(redis)
    _closed_at.setdefault(owner, WeakKeys()).set(require_loop(), next(moments))
    for pool in pools:
        session = _session_of(pool)
        if isinstance(session, Session):
            await session._shutdown.run()
