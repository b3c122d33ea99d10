"""Try permits in the engine, and give each one that is acquired to the oldest request."""

from __future__ import annotations

import math
import weakref
from typing import Protocol

from .._compat import clock
from .._compat.event_loop import jitter
from .._core import Operation
from .._options import ONE_ATTEMPT, WAIT_FOREVER, WaitPolicy
from .._session.session import Session
from .board import FREE, UNKNOWN, Permits
from .permit_claims import Claims
from .permit_hold import PermitHold, Reporter
from .permit_requests import Requests

GUESS_RANGE = 1024  # permits; each one that is ever used may leave a key of fence()
MAX_GUESSES = 16  # permits that are tried or held without the board's knowledge
PERMITS_PER_GUESS = 8  # a lower limit allows fewer guesses
TOLERATED_MISSES = 3  # offers in a row that may be in use before the search widens
WIDENING = 4  # further offers to ask for with each miss beyond those


class Supervisor(Reporter, Protocol):
    """Supplies a search with numbers."""

    def search_changed(self) -> None:
        """Handle the end of an attempt."""

    def attempt_failed(self, error: Exception, *, closed: bool) -> None:
        """Handle an error of the engine. `closed`: it results from `aclose()` or the end of the loop."""


class Search:
    """The engine operations of one event loop for one semaphore.

    An offered permit may be held by a process that does not use this board. The board will not learn of its release,
    so the search waits in that permit's own queue, as those processes do.

    Attributes:
        attempts: The single attempts in progress, by number.
        session: That of the latest operation.
        error: Why the latest attempt failed. Until one is answered, only one at a time is needed.
        replied_at: When the server last answered an attempt, by `clock.monotonic()`.
        board_is_full: The latest script said so. A guess could only take a permit that is offered to others.
    """

    def __init__(self, permits: Permits, requests: Requests, claims: Claims, supervisor: Supervisor) -> None:
        self._permits, self._requests, self._claims = permits, requests, claims
        self._supervisor_ref = weakref.ref(supervisor)  # a cycle would keep the application's client alive
        self.attempts: dict[int, Operation[PermitHold | None]] = {}
        self.session: Session | None = None
        self.error: Exception | None = None
        self.replied_at = -math.inf
        self._waits: dict[int, Operation[PermitHold | None]] = {}
        self._missed: set[int] = set()  # offered but in use, while no request was blocking
        self._misses = 0
        self.board_is_full = False

    @property
    def _supervisor(self) -> Supervisor:
        supervisor = self._supervisor_ref()
        assert supervisor is not None  # every call comes from it, or from a hold that refers to it
        return supervisor

    def shortfall(self) -> int:
        """Return how many more attempts the requests need now."""
        needed = len(self._requests) if self.error is None else min(len(self._requests), 1)
        return max(needed - len(self.attempts), 0)

    def surplus(self) -> int:
        """Return how many more numbers to try at once, because the board's offers have been wrong."""
        return max(self._misses - TOLERATED_MISSES, 0) * WIDENING if self.shortfall() else 0

    def may_guess(self) -> bool:
        """Tell whether the newest request should try a random permit before the board is asked."""
        allowed = min(self._permits.limit // PERMITS_PER_GUESS, MAX_GUESSES)
        return (
            self.shortfall() == 1
            and len(self.attempts) + len(self._claims.unreported) < allowed
            # A guess also opens the session, whose connection the script uses.
            and (not self.board_is_full or self.session is None or self.session._ended)
        )

    def guess(self) -> None:
        """Try a random permit, unless it is one of ours."""
        number = jitter.randint(1, min(self._permits.limit, GUESS_RANGE))
        if number not in self._claims and number not in self.attempts:
            self._start(number, ONE_ATTEMPT)

    def try_offer(self, number: int) -> None:
        """Try a permit that the board has claimed for us."""
        if number in self._claims:
            self._claims.unreported.discard(number)
            self._claims.changed[number] = FREE
            return
        self._claims.reserve(number)
        if not self._requests:
            self._claims.give_back(number, FREE)
        elif number not in self.attempts:
            self._start(number, ONE_ATTEMPT)

    def forget_misses(self) -> None:
        """Let the board offer those permits again that were in use and that we do not wait for."""
        while self._missed:
            self._claims.give_back(self._missed.pop(), UNKNOWN)

    def adjust(self) -> None:
        """Start or end operations after the requests have changed."""
        while self._missed and self._requests.blocking:
            self._start(self._missed.pop(), WAIT_FOREVER)
        if not self._requests:
            self.error, self._misses = None, 0
            self.forget_misses()
            for operations in self.attempts, self._waits:
                while operations:
                    number, operation = operations.popitem()
                    operation.close()
                    self._claims.give_back(number, UNKNOWN)

    def _start(self, number: int, wait: WaitPolicy) -> None:
        mutex = self._permits.mutex(number)
        hold = PermitHold(mutex.client, mutex.name, mutex.server_key, mutex.options, None)
        hold.number, hold.reporter, hold.internal_wait = number, self._supervisor, True
        operations = self.attempts if wait is ONE_ATTEMPT else self._waits
        operations[number] = hold.acquire(wait)
        self._step(hold, operations[number])

    def _step(self, hold: PermitHold, operation: Operation[PermitHold | None]) -> None:
        number = hold.number
        operations = self.attempts if number in self.attempts else self._waits
        if not self._requests:
            self.adjust()  # passes a surplus grant on before it counts as held
        if operations.get(number) is not operation:
            return
        try:
            operation.send(None)
        except StopIteration:
            del operations[number]
            self._on_reply(hold, waited=operations is self._waits)
        except Exception as error:
            del operations[number]
            self._claims.give_back(number, UNKNOWN)
            self.error, self._misses = error, 0
            self._supervisor.attempt_failed(error, closed=hold.closed)
        else:
            self.session = hold.session
            operation.add_done_callback(lambda _: self._step(hold, operation))
            return
        self._supervisor.search_changed()

    def _on_reply(self, hold: PermitHold, *, waited: bool) -> None:
        self.error, self.replied_at = None, clock.monotonic()
        if hold.acquired:
            self._claims.acquired(hold.number, hold)
            self._requests.finish_oldest(hold)
            if not waited:
                self._misses = 0
        elif hold.number in self._claims:
            self._missed.add(hold.number)
            self._misses += 1
