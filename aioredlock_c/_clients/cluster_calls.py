"""Limit the unanswered calls of a cluster client.

Our timeouts do not end the thread of a synchronous call. Without a `socket_timeout`, repeated calls would pile up for
as long as a node is unresponsive. Such a call may also never return, so no limit may depend on that alone to end.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Hashable, Iterator

from .._compat import clock
from .._compat.threads import in_thread
from .._core import _fork_generation
from .._state import PerPool
from .addresses import Address

MAX_ABANDONED_CALLS = 8  # for each node
HANG_THRESHOLD = 0.5  # seconds; a call that has been pending for less may merely be concurrent


class ClientUnavailableError(Exception):
    """The client is closed, or the same call has not returned yet."""


class HangingCallError(ClientUnavailableError):
    """The same call has been pending for longer than responsive nodes need."""


class _ClientCall:
    def __init__(self) -> None:
        self.began = clock.monotonic()
        self.has_returned = False


_pending_calls: PerPool[dict[Hashable, _ClientCall]] = PerPool()
_abandoned_calls: PerPool[dict[Address, list[_ClientCall]]] = PerPool()


@contextlib.contextmanager
def only_call(client: object, subject: Hashable) -> Iterator[None]:
    """Mark a call as pending during the block. Raises ClientUnavailableError if one about `subject` already is."""
    pending, key = _pending_calls.setdefault(client, {}), (_fork_generation(), subject)
    first = pending.setdefault(key, call := _ClientCall())
    if first is not call:
        raise HangingCallError if call.began - first.began > HANG_THRESHOLD else ClientUnavailableError
    try:
        yield
    finally:
        del pending[key]


async def call_node(
    client: object, node: Address, send: Callable[[], object], is_alive: Callable[[object, Address], bool]
) -> object:
    """Send a command on a thread, and return the reply.

    Raises:
        asyncio.TimeoutError: At once, if too many earlier commands still hang, unless the node `is_alive`.
    """
    abandoned, call = _abandoned_calls.setdefault(client, {}).setdefault(node, []), _ClientCall()
    abandoned[:] = [each for each in abandoned if not each.has_returned]
    if len(abandoned) >= MAX_ABANDONED_CALLS and not is_alive(client, node):
        raise asyncio.TimeoutError

    def run() -> object:
        try:
            return send()
        finally:
            call.has_returned = True

    try:
        return await in_thread(run, lambda reply: None)
    except asyncio.CancelledError:
        abandoned.append(call)
        raise
