"""Decide whether a connection still leads to the right server. docs/internals/architecture.md has the rules.

A route knows where Sentinel or a cluster has led last. This module adds host names, and decides when to ask again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection

from .._clients.addresses import Address, Endpoint, is_host_name, look_up
from .._compat import clock
from .._compat.event_loop import start_task
from .._core import CoreSession
from .._transport.base import Route
from .._transport.cluster import NodeRoute
from .._transport.resp import Link

CONFIRMING_LOOKUPS = 20  # of a host name that seems to have moved; it may list one of its addresses at a time
SLOT_CHECK_INTERVAL = 1.0  # seconds between the checks in the background, for all sessions of a client


class Lookup:
    """Records where the client's address has led for one connection attempt, and tells the engine (rule R4).

    Args:
        by_loop: The attempt is the session's own, and not the watchdog thread's.
    """

    def __init__(self, session: CoreSession, *, by_loop: bool) -> None:
        self._session = session
        self._number = session._lookup_began(by_loop=by_loop)
        self.is_answered = False

    def answer(self, endpoints: Collection[Endpoint]) -> None:
        """Report the result, from any thread. An address has not moved while one of its endpoints is the session's."""
        self.is_answered = True
        route: Route = self._session.route
        if endpoints and self._number >= route.latest_lookup[0]:
            route.latest_lookup = self._number, endpoints
        if (endpoint := self._session.endpoint) is not None:
            self._session._lookup_answered(self._number, same_server=endpoint in endpoints)

    async def address_has_moved(self, link: Link) -> bool:
        """Tell whether a later lookup has shown that the address no longer leads to this attempt's server."""
        number, endpoints = self._session.route.latest_lookup
        if number <= self._number or not self.is_answered or link.endpoint in endpoints:
            return False
        name = link.address
        return not (name is not None and is_host_name(name[0]) and await _still_lists(name, link.endpoint))


async def _still_lists(name: Address, endpoint: Endpoint | None) -> bool:
    """Tell whether a host name has only left an endpoint out of one answer, as a load balancer's name does."""
    answers: list[Collection[Endpoint]] = []
    try:
        for _ in range(CONFIRMING_LOOKUPS):
            await look_up(*name, answers.append)
            if endpoint in answers[-1]:
                return True
    except OSError:
        return False
    has_too_many_addresses = len(set(map(frozenset, answers))) == len(answers)
    return has_too_many_addresses


class SlotChecks:
    """Checks a cluster's slots when its primaries are in doubt. A replaced node keeps its connections open.

    Args:
        adopt: Cancels a task when the session closes.
    """

    def __init__(self, route: Route, adopt: Callable[[asyncio.Task[None]], None]) -> None:
        self._route, self._adopt = route, adopt
        self._waiting: asyncio.Task[None] | None = None  # the task of a check that has not begun
        self._doubted_at = 0.0  # by clock.monotonic()

    def consider(self, loop: asyncio.AbstractEventLoop, reply: object = None) -> None:
        """Schedule a check if an error reply or a new connection gives a reason."""
        route = self._route
        if isinstance(route, NodeRoute) and route.doubts_primaries(str(reply)):
            self._doubted_at = clock.monotonic()
            if self._waiting is None or self._waiting.done():
                self._waiting = start_task(loop, self._check(route, is_new_connection=reply is None))
                self._adopt(self._waiting)

    async def _check(self, route: NodeRoute, is_new_connection: bool) -> None:
        while route.slots_checked_at <= self._doubted_at:  # otherwise another session has checked
            delay = route.slots_checked_at + SLOT_CHECK_INTERVAL - clock.monotonic()
            if delay <= 0:
                self._waiting = None  # the next check must not wait for an unresponsive node
                return await route.check_slots(ask_own_node=is_new_connection)
            await clock.sleep(delay)
