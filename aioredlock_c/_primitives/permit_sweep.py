"""Supply a search with numbers while there is no board: each permit once, for all callers of an event loop."""

from __future__ import annotations

from collections.abc import Iterator

from .permit_claims import Claims
from .permit_requests import Refusal, Request, Requests
from .permit_search import Search
from .permits import Permits

MAX_ATTEMPTS = 1000  # at a time


class Sweep:
    """Passes over the permits. The search then waits for those in use, so a full semaphore needs no further pass."""

    def __init__(self, permits: Permits, requests: Requests, claims: Claims, search: Search) -> None:
        self._permits, self._requests, self._claims, self._search = permits, requests, claims, search
        self._numbers: Iterator[int] | None = None  # what is left of the current pass
        self._asking: set[Request] = set()  # those that are older than the current pass, and so can trust it

    def advance(self) -> None:
        """Start the attempts that the requests need, and answer them at the end of a pass."""
        search = self._search
        while numbers := self._current_pass():
            for _ in range(min(search.shortfall() + search.surplus(), MAX_ATTEMPTS - len(search.attempts))):
                if (number := next(numbers, None)) is None:
                    break
                search.try_offer(number)
            else:
                return
            if search.attempts:
                return
            self._end_pass()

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
