"""Track which permits an event loop holds or tries, and what the board has yet to learn about them."""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Mapping

from ..._holds.key import KeyHold
from .board import FREE, MAX_CLAIM, UNKNOWN

MAX_REPORTS = 1000  # claims in one script, which a renewal cannot overtake


class Claims:
    """The claims of one event loop, by permit number.

    Attributes:
        unreported: The permits that were acquired without the board. A short hold is never reported.
        changed: The numbers to report, each with what to report if it is neither held nor reserved by then.
    """

    def __init__(self) -> None:
        self.unreported: set[int] = set()
        self.changed: dict[int, float] = {}
        self._held: dict[int, weakref.ref[KeyHold]] = {}  # weak, so that a forgotten permit is released
        self._reserved: set[int] = set()  # offered by the board, and not acquired so far

    def __len__(self) -> int:
        return len(self._held) + len(self._reserved)

    def __contains__(self, number: int) -> bool:
        return number in self._reserved or self._remaining(number) > 0

    def reserve(self, number: int) -> None:
        """Keep the claim on a number that the board has offered."""
        self._reserved.add(number)

    def give_back(self, number: int, state: float) -> None:
        """End a reservation, if there is one. `state` is FREE or UNKNOWN."""
        if number in self._reserved:
            self._reserved.remove(number)
            self.changed[number] = state

    def cancel_reservations(self) -> None:
        """End all reservations without a report, because the board has not made them."""
        self._reserved.clear()

    def forget(self, number: int) -> None:
        """Stop claiming a held permit, without a report."""
        self.unreported.discard(number)
        self._held.pop(number, None)

    def acquired(self, number: int, hold: KeyHold) -> None:
        """Claim a number for as long as `hold` lasts."""
        if number not in self._reserved:
            self.unreported.add(number)
        self._reserved.discard(number)
        self._held[number] = weakref.ref(hold)

    def touch(self, number: int) -> None:
        """Report the state of a held permit, which has probably ended."""
        if number in self.unreported:
            self.unreported.remove(number)
            del self._held[number]
        elif number in self._held:
            self.changed[number] = FREE

    def report_unreported(self) -> None:
        """Report the permits that were acquired without the board."""
        self.changed.update(dict.fromkeys(self.unreported, FREE))
        self.unreported.clear()

    def renew_all(self) -> None:
        """Report every claim again."""
        self.changed.update(dict.fromkeys(itertools.chain(self._held, self._reserved), FREE))

    def take_report(self, claim_time: float) -> dict[int, float]:
        """Return the claims for `Board.update`. None outlasts its lease, so a crash is noticed in time."""
        self.report_unreported()
        report = dict(itertools.islice(self.changed.items(), MAX_REPORTS))
        for number in report:
            del self.changed[number]
            if remaining := self._remaining(number):
                report[number] = min(remaining, MAX_CLAIM)
                continue
            self._held.pop(number, None)
            if number in self._reserved:
                report[number] = claim_time
        return report

    def restore(self, report: Mapping[int, float]) -> None:
        """Take back a report that may not have arrived."""
        for number in report:
            self.changed.setdefault(number, UNKNOWN)

    def _remaining(self, number: int) -> float:
        hold = self._held[number]() if number in self._held else None
        return 0.0 if hold is None else hold.remaining()
