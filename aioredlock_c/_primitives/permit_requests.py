"""The calls of one event loop that want a permit of one semaphore, in order of arrival."""

from __future__ import annotations

import asyncio
import enum
import itertools
from collections import OrderedDict
from dataclasses import dataclass, field

from .hold import KeyHold


class Refusal(enum.Enum):
    """Why a request ends without a permit or an error."""

    FULL = enum.auto()
    NO_BOARD = enum.auto()  # the caller must search the permits itself


class FinishedError(Exception):
    """Ends the wait for the bell when the request has its outcome."""


@dataclass(eq=False, slots=True)
class Request:
    """One call of `acquire()`.

    Attributes:
        answered: Set when there is an outcome, or when it is clear that the caller has to wait.
        bell: The caller's wait in the engine.
    """

    blocking: bool
    outcome: KeyHold | Exception | Refusal | None = None
    answered: asyncio.Event = field(default_factory=asyncio.Event)
    bell: KeyHold | None = None


class Requests:
    """The requests that have no outcome yet.

    Attributes:
        blocking: How many of them may wait.
    """

    def __init__(self) -> None:
        self.blocking = 0
        self._all: OrderedDict[Request, None] = OrderedDict()
        self._unanswered: set[Request] = set()

    def __len__(self) -> int:
        return len(self._all)

    def add(self, request: Request) -> None:
        """Append a request. One that is present keeps its place, and needs another answer."""
        if request not in self._all:
            self._all[request] = None
            self.blocking += request.blocking
        request.answered.clear()
        self._unanswered.add(request)

    def discard(self, request: Request) -> None:
        """Remove a request."""
        if request in self._all:
            del self._all[request]
            self.blocking -= request.blocking
            self._unanswered.discard(request)

    def needs_answer(self, request: Request) -> bool:
        """Tell whether a request has neither an outcome nor been told to wait."""
        return request in self._unanswered

    def unanswered(self, skip: int = 0) -> set[Request]:
        """Return those that need an answer, except among the `skip` oldest requests."""
        return self._unanswered.difference(itertools.islice(self._all, skip)) if self._unanswered else set()

    def turn_down(self, request: Request, outcome: Exception | Refusal) -> None:
        """Let a blocking request wait, and end any other with `outcome`."""
        if request.blocking:
            self._unanswered.discard(request)
            request.answered.set()
        else:
            self._finish(request, outcome)

    def finish_oldest(self, outcome: KeyHold | Exception | Refusal) -> None:
        """End the oldest request."""
        self._finish(next(iter(self._all)), outcome)

    def _finish(self, request: Request, outcome: KeyHold | Exception | Refusal) -> None:
        self.discard(request)
        request.outcome = outcome
        request.answered.set()
        if request.bell is not None:
            request.bell.fail_acquire(FinishedError())
