"""Make one attempt to open a session's connection, and run the checks that it must pass."""

from __future__ import annotations

from collections.abc import Callable

from .. import _process
from .._clients.errors import is_timeout
from .._core import CoreSession
from .._keys import owner_channel_prefix
from .._transport.base import Route
from .._transport.connect import reset
from .._transport.resp import Link
from ..owner import process
from . import watchdog
from .destination import Lookup
from .misconfiguration import compare_settings
from .probe import NO_CHANNEL, can_queue, renewal_refusal
from .proof import Proof
from .protection import Protection
from .receipts import ReceiptTrial
from .term_key import find_term_key

QUEUE_PROBES = 2  # connections that the queue probe may break before an attempt continues without the queue


class ConnectionAttempts:
    """Makes the attempts that a `Connector` schedules. Several may run concurrently.

    Args:
        name: The name of any lock on this server.
        protection: The arguments of `protect_locks`, if it was called.
        client: Returns the pool or the cluster client, or None if it has been collected.
    """

    def __init__(
        self,
        session: CoreSession,
        route: Route,
        proof: Proof,
        name: str,
        protection: Protection | None,
        client: Callable[[], object],
    ) -> None:
        self._session, self._route, self._proof = session, route, proof
        self._name, self._protection, self._client = name, protection, client

    async def make(self) -> Link:
        """Open and probe a connection. Start again if the probe breaks it, its address moves, or the process forks."""
        queue_probes, receipts, has_started_over = QUEUE_PROBES, ReceiptTrial(), False
        while True:
            forks, lookup = _process.fork_count(), Lookup(self._session, by_loop=True)
            link = await self._open(lookup)
            if link.reader is None:  # a relay has no connection to probe
                return link
            if self._route.address is not None:
                watchdog.wake(self._session)  # with Sentinel, that thread listens for failovers
            try:
                link, channel = await self._probe(link, receipts, queue=queue_probes > 0)
                # Only once, because a name may change faster than a slow network lets us connect.
                has_moved = not has_started_over and await lookup.address_has_moved(link)
            except BaseException:
                link.transport.abort()
                raise
            if has_moved:
                has_started_over = True
            elif channel is None:  # the probe of the queue has broken the connection
                queue_probes -= 1
            elif forks == _process.fork_count():  # otherwise a child has a copy of the socket
                return link._replace(channel=channel, has_receipts=receipts.has_passed)
            reset(link.transport, shared=True)

    async def _open(self, lookup: Lookup) -> Link:
        """Open a connection, and tell the engine where the client's address leads."""
        try:
            return await self._route.connect_session(self._session, lookup.answer)
        except Exception as error:
            # Work that keeps the GIL causes timeouts. After any other failure of a lookup, the address leads nowhere.
            if not lookup.is_answered and not is_timeout(error):
                lookup.answer([])
            raise

    async def _probe(self, link: Link, receipts: ReceiptTrial, queue: bool) -> tuple[Link, int | None]:
        """Run the checks for a new connection. Return the link with their findings, and the result of `can_queue`."""
        route, protection, name = self._route, self._protection, self._name
        await self._proof.require(link, name)
        owner = "" if route.is_cluster else owner_channel_prefix(self._session._tag) + process()
        channel = await can_queue(
            link, route, name, queue, None if protection else self._client, owner, receipts
        )
        if channel == NO_CHANNEL:
            link = link._replace(refusal=await renewal_refusal(link, route, name))
        if channel is not None and protection is not None:
            link = link._replace(term_key=await find_term_key(link, route, name))
            await compare_settings(link, route, self._client, protection)
        return link, channel
