"""Correct what the probe has found about the queue, for as long as a connection lasts."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from .._compat import clock
from .._compat.event_loop import backoff, start_task
from .._core import CoreSession
from .._keys import waiter_channel
from .._state import PerPool
from .._transport.base import Route
from .._transport.resp import Link
from .probe import LASTING_REASONS, NO_CHANNEL, can_queue
from .scripts import Scripts
from .shards import COUNT_SUBSCRIBERS

FIRST_PROBE_DELAY = 1.0  # seconds until a missing queue is probed again; doubles each time
MAX_PROBE_DELAY = 60.0  # seconds

# Pools and cluster clients that have had the queue. This outlives a session, which closes when it is idle.
_queued_clients: PerPool[bool] = PerPool()


class QueueChecks:
    """Brings the queue back after a fault, and gives it up if its grants cannot arrive.

    Args:
        name: The name of any lock on the session's server.
        adopt: Cancels a task when the session closes.
        reconnect: Replaces the session's connection.
    """

    def __init__(
        self,
        session: CoreSession,
        name: str,
        adopt: Callable[[asyncio.Task[None]], None],
        reconnect: Callable[[], None],
    ) -> None:
        self._session, self._name, self._adopt, self._reconnect = session, name, adopt, reconnect
        self._route: Route = session.route
        self._link: Link | None = None
        self._timer: clock.Timer | None = None
        self._probes = 0  # since the latest connection that had the queue

    def connected(self, link: Link) -> None:
        """Record the session's new connection. If a fault has left it without the queue, schedule a probe."""
        self._link = link
        if link.channel == NO_CHANNEL:
            self._schedule_probe(link)
            return
        self._probes = 0
        if (client := self._client()) is not None:
            _queued_clients.set(client, True)

    def disconnected(self) -> None:
        """Forget the connection. The next one has a probe of its own."""
        self._link = None
        if self._timer is not None:
            self._timer.cancel()

    def _client(self) -> object:
        return self._route.client_of(self._session.pool())

    # ---- a connection without the queue ----

    def _expects_queue(self) -> bool:
        """Tell whether the queue may return. For a user who never had it, probes would only fill the ACL log."""
        reason = self._route.polling_reason
        if reason in LASTING_REASONS:
            return False
        return reason.startswith("OOM") or bool(_queued_clients.get(self._client()))

    def _schedule_probe(self, link: Link) -> None:
        def start() -> None:
            self._probes += 1
            self._adopt(start_task(self._session.loop, self._probe(link)))

        if self._expects_queue():
            # A timer, because a sleeping task would make the application's `gather(*all_tasks())` hang.
            delay = backoff(FIRST_PROBE_DELAY, self._probes, MAX_PROBE_DELAY)
            self._timer = clock.Timer(self._session.loop, delay, start)

    async def _probe(self, link: Link) -> None:
        """Reconnect if the queue is back. A spare connection finds that out, so that holders keep a working one."""
        channel: int | None = None
        with contextlib.suppress(Exception):  # the next probe may succeed
            spare = await self._route.connect()
            try:
                channel = await can_queue(spare, self._route, self._name, queue=True)
            finally:
                spare.transport.abort()
        if link is not self._link:
            return
        if channel:
            self._reconnect()
        else:
            self._schedule_probe(link)

    # ---- a connection with the queue ----

    def check_channel(self, scripts: Scripts) -> None:
        """Stop using the queue if scripts cannot see our channel, as with several shards behind one address.

        A waiter is also skipped after a migration or a late heartbeat, which says nothing about later waiters.
        """
        if self._link is not None:
            self._adopt(start_task(self._session.loop, self._check_channel(self._link, scripts)))

    async def _check_channel(self, link: Link, scripts: Scripts) -> None:
        if link is self._link and (node := self._session.pool()) is not None:
            outcome = scripts.send(node, COUNT_SUBSCRIBERS, [node.name], [waiter_channel(link.channel)])
            _, subscribers = await outcome
            if subscribers == ["0"] and link is self._link:
                self._session._disable_queue()
