"""Read and check the records of family.py.

Each line is a JSON list of an event, a hold, and a time on the shared clock:

    entered  the block began; the subject and its keys follow
    valid    the lock guaranteed the block until this time: by `remaining()`, or by an exit that reported no loss
    left     the block ended

A slow machine only shortens a claim, so it cannot cause a violation.
"""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from contract.subjects import ALL, BY_ID, Subject

from chaos.records import FaultRecord

PREFIX = "family:"
LEASE = 1.0  # seconds
SUBJECTS = [subject for subject in ALL if subject.kind != "redisson"]


@dataclass
class Claim:
    """The time for which a holder was entitled to rely on its keys."""

    hold: str
    subject: Subject
    keys: list[str]
    begin: float
    valid_until: float = 0.0
    left: float = math.inf

    @property
    def end(self) -> float:
        return min(self.valid_until, self.left)

    def __str__(self) -> str:
        return f"{self.subject} {self.hold} from {self.begin:.4f} to {self.end:.4f}"


def read_claims(lines: Iterable[str]) -> list[Claim]:
    """Return the claims in the order in which they began."""
    claims: dict[str, Claim] = {}
    for event, hold, at, *more in map(json.loads, lines):
        if event == "entered":
            claims[hold] = Claim(hold, BY_ID[more[0]], more[1], at)
        elif event == "valid":
            claims[hold].valid_until = max(at, claims[hold].valid_until)
        else:
            claims[hold].left = at
    return sorted((each for each in claims.values() if each.begin < each.end), key=lambda each: each.begin)


def _broken_rule(holders: list[Claim]) -> str | None:
    """Name the rule that these simultaneous holders of one key break, if any."""
    subjects = [claim.subject for claim in holders]
    if len(holders) <= subjects[0].limit or all(subject.side == "read" for subject in subjects):
        return None
    if subjects[0].limit > 1:
        return "limit"
    if subjects[0].side:
        return "readers and writers"
    return "all keys" if any(len(claim.keys) > 1 for claim in holders) else "exclusion"


def check_claims(claims: list[Claim], journal: list[FaultRecord]) -> list[str]:
    """Find keys with too many holders. A server that restarts empty excuses them for the length of one lease."""
    excused = [(fault.begin, fault.end + LEASE) for fault in journal if fault.kind == "restart_empty"]
    holders: dict[str, list[Claim]] = defaultdict(list)
    violations = []
    for claim in claims:
        for key in claim.keys:
            holders[key] = [*(other for other in holders[key] if other.end > claim.begin), claim]
            rule = _broken_rule(holders[key])
            if rule and not any(begin <= claim.begin <= end for begin, end in excused):
                violations.append(f"{rule}: {key}: {', '.join(map(str, holders[key]))}")
    return violations


def check_coverage(claims: list[Claim], subjects: list[Subject] = SUBJECTS) -> list[str]:
    """A run proves nothing about a primitive that was never held."""
    held = {claim.subject for claim in claims}
    return [f"traffic: {subject} was never held" for subject in subjects if subject not in held]
