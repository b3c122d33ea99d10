"""The outcome of one or more rounds."""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from chaos.failover.jobs import GRACE
from chaos.recovery.clients import Profile


@dataclass
class Verdict:
    """How one client has fared. It is stuck if `diagnosis` has any lines."""

    profile: Profile
    seconds: float | None = None  # from healthy servers until it locked on every shard
    holds: Counter[str] = field(default_factory=Counter)  # its long holds that were "kept" and "lost"
    had_spare_connection: bool = False
    diagnosis: list[str] = field(default_factory=list)


@dataclass
class Report:
    verdicts: list[Verdict] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)  # those that are not about a single client
    overlaps: Counter[bool] = field(default_factory=Counter)  # by whether the locks were protected

    @property
    def stuck(self) -> list[Verdict]:
        return [verdict for verdict in self.verdicts if verdict.diagnosis]

    @property
    def has_passed(self) -> bool:
        return not self.stuck and not self.failures

    def add(self, other: Report) -> None:
        self.verdicts += other.verdicts
        self.failures += other.failures
        self.overlaps += other.overlaps

    def problems(self) -> Iterator[str]:
        for verdict in self.stuck:
            yield f"STUCK: {verdict.profile}: " + "\n      ".join(verdict.diagnosis)
        for failure in self.failures:
            yield f"FAILED: {failure}"

    def figures(self) -> Iterator[str]:
        for protected, label in (False, "unprotected"), (True, f"protected (grace {GRACE:.0f} s)"):
            group = [each for each in self.verdicts if each.profile.protected == protected]
            holds = sum((each.holds for each in group), Counter())
            if times := [each.seconds for each in group if each.seconds is not None]:
                yield (
                    f"{label}: recovery median {statistics.median(times):.1f} s, maximum {max(times):.1f} s; "
                    f"{holds['kept']} of {holds.total()} long holds kept; {self.overlaps[protected]} overlaps"
                )
        if count := sum(each.had_spare_connection for each in self.verdicts):
            yield f"clients with a spare connection until its idle timeout: {count}"
