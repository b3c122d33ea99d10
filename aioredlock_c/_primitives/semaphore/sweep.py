"""Supply a search with numbers while there is no board: each permit once, for all callers of an event loop."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from .claims import Claims
from .permits import Permits
from .requests import PermitRequest, PermitRequests, Refusal
from .search import Search

MAX_ATTEMPTS = 1000  # at a time


class Sweep:
    """Tries every permit in a *pass*. The search waits for those in use, so a full semaphore needs no second pass."""

    def __init__(self, permits: Permits, requests: PermitRequests, claims: Claims, search: Search) -> None:
        self._permits, self._requests, self._claims, self._search = permits, requests, claims, search
        self._numbers: Iterator[int] | None = None  # what is left of the current pass
        self._older_requests: set[PermitRequest] = set()  # those that arrived before the current pass
        self._advancing = False

    def advance(self) -> None:
        """Start the attempts that the requests need, and answer them at the end of a pass."""
        # An attempt on a key that this loop holds ends without I/O, and calls this method again.
        if self._advancing:
            return
        self._advancing = True
        try:
            while (numbers := self._current_pass()) and self._try_next(numbers):
                pass
        finally:
            self._advancing = False

    def _try_next(self, numbers: Iterator[int]) -> bool:
        """Start more attempts, or end the pass. Return False if neither is possible until an attempt has ended."""
        search = self._search
        wanted = min(search.shortfall() + search.surplus(), MAX_ATTEMPTS - len(search.attempts))
        batch = list(itertools.islice(numbers, max(wanted, 0)))
        for number in batch:
            search.try_offer(number)
        if batch:
            return True
        if search.attempts:
            return False
        self._end_pass()
        return True

    def _current_pass(self) -> Iterator[int] | None:
        """Return the numbers that are left to try, beginning a pass if necessary, or None if no pass is needed."""
        requests = self._requests
        if not requests:
            self._numbers = None
            self._older_requests.clear()
        elif self._numbers is None:
            if requests.blocking == len(requests) and len(self._claims) >= self._permits.count_to_search():
                self._end_pass()  # each permit is held here or waited for
            else:
                self._numbers, self._older_requests = self._unclaimed(), set(requests.unanswered())
        return self._numbers

    def _unclaimed(self) -> Iterator[int]:
        permits, passed = self._permits, 0
        index, step = self._requests.next_after(0).cursor.start(permits.limit), permits.random_step()
        while passed < permits.count_to_search():
            if index + 1 not in self._claims and index + 1 not in self._search.attempts:
                yield index + 1
            index, passed = (index + step) % permits.limit, passed + 1

    def _end_pass(self) -> None:
        # A non-blocking request that arrived during the pass gets a new one: a permit may have been released since.
        for request in self._requests.unanswered():
            if request.blocking or request in self._older_requests:
                self._requests.turn_down(request, Refusal.FULL)
        self._numbers = None
        self._older_requests.clear()
        self._search.forget_misses()
