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
    """Passes over the permits. The search then waits for those in use, so a full semaphore needs no further pass."""

    def __init__(self, permits: Permits, requests: PermitRequests, claims: Claims, search: Search) -> None:
        self._permits, self._requests, self._claims, self._search = permits, requests, claims, search
        self._numbers: Iterator[int] | None = None  # what is left of the current pass
        self._asking: set[PermitRequest] = (
            set()
        )  # those that are older than the current pass, and so can trust it
        self._advancing = False

    def advance(self) -> None:
        """Start the attempts that the requests need, and answer them at the end of a pass."""
        if self._advancing:  # an attempt on a key that this loop holds has ended at once
            return
        self._advancing = True
        try:
            while (numbers := self._current_pass()) and self._try_next(numbers):
                pass
        finally:
            self._advancing = False

    def _try_next(self, numbers: Iterator[int]) -> bool:
        """Return False if there is nothing to do until an attempt has ended."""
        search = self._search
        wanted = min(search.shortfall() + search.surplus(), MAX_ATTEMPTS - len(search.attempts))
        batch = list(itertools.islice(numbers, max(wanted, 0)))
        for number in batch:
            search.try_offer(number)
        if not batch:
            if search.attempts:
                return False
            self._end_pass()
        return True

    def _current_pass(self) -> Iterator[int] | None:
        requests = self._requests
        if not requests:
            self._numbers = None
            self._asking.clear()
        elif self._numbers is None:
            if requests.blocking == len(requests) and len(self._claims) >= self._permits.count_to_search():
                self._end_pass()  # each permit is held here or waited for
            else:
                self._numbers, self._asking = self._unclaimed(), set(requests.unanswered())
        return self._numbers

    def _unclaimed(self) -> Iterator[int]:
        permits, passed = self._permits, 0
        index, step = self._requests.served_by(0).cursor.start(permits.limit), permits.random_step()
        while passed < permits.count_to_search():
            if index + 1 not in self._claims and index + 1 not in self._search.attempts:
                yield index + 1
            index, passed = (index + step) % permits.limit, passed + 1

    def _end_pass(self) -> None:
        for request in self._requests.unanswered():
            if request.blocking or request in self._asking:
                self._requests.turn_down(request, Refusal.FULL)
        self._numbers = None
        self._asking.clear()
        self._search.forget_misses()
