"""The invariant checkers of a run. They examine the workers' logs, the register's report and the injected faults.

Each `check_` function returns a description of every violation, so an empty list means success.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from chaos.records import FaultRecord, Hold

# Seconds by which a reply may be late. This plus a third of the TTL is less than the remaining time of a renewed lease,
# so a holder that notices a deleted key only when its lease expires is detected.
SLACK = 0.3
RECOVERY_TIME = 2.0  # seconds after a fault within which connections work again
STOP_DELAY = 0.02  # seconds until SIGSTOP has taken effect
RECONNECT_TIME = 1.5  # seconds after a restart within which a client has a connection again

Holds = list[Hold]


class FaultHistory:
    """The faults of a run, indexed to find out which tokens the server has lost, and when."""

    def __init__(
        self,
        journal: list[FaultRecord],
        holds: Holds,
        slow: Iterable[FaultRecord] = (),
        resent: Iterable[str] = (),
    ) -> None:
        self.journal = journal
        self.deleted = {fault.token: fault for fault in journal if fault.kind == "delete"}
        self.emptied = [fault for fault in journal if fault.kind == "restart_empty"]
        self.migrations = [fault for fault in journal if fault.kind == "migrate"]
        self.resent = set(resent)  # the tokens whose release a proxy has seen on more than one connection
        self.stopped = [fault for fault in journal if fault.kind == "stop_beyond"]
        # The periods in which a process was delayed for any reason. `worker` is empty for the controller.
        self.slow = sorted(slow, key=lambda slow: slow.begin)
        # Each token was written to the server between these two times. After a local hand-off, holds share a token.
        self._first_requested_at: dict[str, float] = {}
        self.first_acquired_at: dict[str, float] = {}
        for hold in holds:
            self._first_requested_at[hold.token] = min(
                hold.requested_at, self._first_requested_at.get(hold.token, hold.requested_at)
            )
            self.first_acquired_at[hold.token] = min(
                hold.acquired_at, self.first_acquired_at.get(hold.token, hold.acquired_at)
            )

    def explain(self, tokens: Iterable[str], at: float) -> bool:
        """Return whether a fault had removed one of these tokens from the server before `at`."""
        return any(self._lost(token, at) for token in tokens)

    def _lost(self, token: str, at: float) -> bool:
        if token in self.deleted and self.deleted[token].begin <= at:
            return True
        # No restart explains the loss of a token that no worker has logged.
        requested_at = self._first_requested_at.get(token, float("inf"))
        return any(requested_at <= fault.end and fault.begin <= at for fault in self.emptied)

    def deadline(self, worker: str, since: float, seconds: float) -> float:
        """Return the time `seconds` after `since`, plus SLACK and the time for which the worker was delayed."""
        limit = since + seconds + SLACK
        for slow in self.slow:
            if slow.worker in ("", worker) and slow.end > since and slow.begin < limit:
                limit += slow.end - max(since, slow.begin)
        return limit


def check_register(report: dict[str, Any], faults: FaultHistory) -> list[str]:
    """Report the conflicts that the register has flagged, unless an unsafe fault explains them."""
    return [
        f"register: {flag['what']}: {' and '.join(flag['holds'])} at {flag['key']}, {flag['at']:.4f}"
        for flag in report["flags"]
        if not faults.explain(flag["tokens"], flag["at"])
    ]


def check_stale_writes(report: dict[str, Any], holds: Holds) -> list[str]:
    """Check that the register accepted no write after it had issued a higher fencing token for the key."""
    entries: dict[str, list[tuple[int, float]]] = defaultdict(list)
    for hold in holds:
        if hold.entered is not None:
            entries[hold.key].append((hold.number, hold.entered))
    return [
        f"register: stale write accepted: {name} at {key}, number {number}, {time:.4f}"
        for key, name, number, time in report["journal"]
        if any(other > number and entered < time for other, entered in entries[key])
    ]


def check_overlaps(holds: Holds, faults: FaultHistory) -> list[str]:
    """Check that no two holders of a key consider their leases valid at once, unless an unsafe fault explains it."""
    violations = []
    by_key: dict[str, Holds] = defaultdict(list)
    for hold in sorted(holds, key=lambda hold: hold.acquired_at):
        by_key[hold.key].append(hold)
    for key, group in by_key.items():
        longest = group[0]
        for hold in group[1:]:
            if hold.acquired_at < longest.end and not faults.explain(
                (longest.token, hold.token), hold.acquired_at
            ):
                ends = f"{longest.hold} until {longest.end:.4f}"
                violations.append(f"intervals: {key}: {ends}, and {hold.hold} from {hold.acquired_at:.4f}")
            if hold.end > longest.end:
                longest = hold
    return violations


def check_loss_reports(holds: Holds, faults: FaultHistory) -> list[str]:
    """Check that each loss is reported once: by the next renewal, when the process resumes, or at the lease's end."""
    violations = [
        f"loss: {hold.hold} lost {len(hold.loss_reports)} times"
        for hold in holds
        if len(hold.loss_reports) > 1
    ]
    by_token: dict[str, Holds] = defaultdict(list)
    for hold in holds:
        by_token[hold.token].append(hold)
        if hold.lost_at is not None and hold.left is not None and not hold.loss_reports:
            violations.append(f"loss: {hold.hold} is lost, on_lost was not called")
        violations += _check_loss_is_final(hold)
        violations += _check_suspension(hold, faults)
        violations += _check_empty_restart(hold, faults)
    for group in by_token.values():
        violations += _check_hand_offs(group)
    for token, fault in faults.deleted.items():
        group = sorted(by_token.get(token, []), key=lambda hold: hold.acquired_at)
        if group:
            violations += _check_reported_in_time(group[-1], fault.end, faults, "the key was deleted")
    return violations


def _check_loss_is_final(hold: Hold) -> list[str]:
    """Check that a hold does not become valid again after a loss."""
    first = min([*hold.loss_reports, *(at for at, held in hold.checks if not held)], default=float("inf"))
    if any(held and at > first for at, held in hold.checks):
        return [f"loss: {hold.hold} is valid again after its loss"]
    return []


def _check_hand_offs(group: Holds) -> list[str]:
    """Check that a lease is not handed to another task after its loss is known. These holds share one token."""
    lost = min(
        (min([*hold.loss_reports, hold.lost_at or float("inf")]) for hold in group), default=float("inf")
    )
    return [
        f"loss: {hold.hold} was handed a lease that was lost" for hold in group if hold.acquired_at > lost
    ]


def _check_reported_in_time(hold: Hold, since: float, faults: FaultHistory, why: str) -> list[str]:
    """Check that a hold whose key vanished at `since` learned of that by its next renewal."""
    known = max(since, hold.acquired_at)
    limit = faults.deadline(hold.worker, known, hold.ex / 3)
    if hold.token in faults.deleted:
        # A restart can delay the renewal that would find the deletion, so the time counts from the restart's end.
        for fault in sorted(faults.emptied, key=lambda fault: fault.begin):
            if fault.begin < limit:
                limit = max(limit, faults.deadline(hold.worker, fault.end, hold.ex / 3))
    ends = [at for at in (hold.lost_at, hold.left) if at is not None]
    if not ends or min(ends) > limit:
        return [f"loss: {hold.hold}: {why} at {since:.4f}, not reported by {limit:.4f}"]
    # A resent release cannot report a loss, because its first attempt may have deleted the key.
    if not (hold.loss_reports or hold.token in faults.resent or _release_outlasted_lease(hold, faults)):
        return [f"loss: {hold.hold}: {why} at {since:.4f}, on_lost was not called"]
    return []


def _release_outlasted_lease(hold: Hold, faults: FaultHistory) -> bool:
    """Return whether a restart or a migration kept the release waiting until the lease had ended.

    The key's expiry then counts as the release, so the call returns without a reply that could show a loss.
    """
    if hold.left is None or hold.released is None or hold.released < hold.until:
        return False
    restarts = [fault for fault in faults.emptied if hold.left < fault.end + RECONNECT_TIME]
    migrations = [fault for fault in faults.migrations if faults.first_acquired_at[hold.token] < fault.end]
    return hold.left < hold.until and any(fault.begin < hold.until for fault in restarts + migrations)


def _check_suspension(hold: Hold, faults: FaultHistory) -> list[str]:
    """Check that a hold is invalid, and its loss reported at once, after a suspension that outlasted its lease."""
    for fault in faults.stopped:
        begin = fault.begin
        if fault.worker != hold.worker or hold.acquired_at >= begin:
            continue
        if any(at is not None and at < begin + STOP_DELAY for at in (hold.left, hold.lost_at)):
            continue
        if fault.end < begin + hold.ex:
            continue  # some of its lease may have been left
        if any(held and at > fault.end for at, held in hold.checks):
            return [f"loss: {hold.hold} is valid after its process was stopped beyond its lease"]
        if not hold.loss_reports:
            return [f"loss: {hold.hold}: stopped beyond its lease, on_lost was not called"]
        limit = faults.deadline(hold.worker, fault.end, 0.0)
        if hold.loss_reports[0] > limit:
            return [f"loss: {hold.hold}: on_lost {hold.loss_reports[0] - fault.end:.3f} s after waking"]
    return []


def _check_empty_restart(hold: Hold, faults: FaultHistory) -> list[str]:
    """Check that a hold learns of its loss after the server has restarted without its data."""
    for fault in faults.emptied:
        if faults.first_acquired_at[hold.token] < fault.begin and hold.end > fault.end:
            ends = [at for at in (hold.lost_at, hold.left) if at is not None]
            if not ends or min(ends) > faults.deadline(hold.worker, fault.end, hold.ex / 3):
                return _check_reported_in_time(hold, fault.end, faults, "the server restarted empty")
    return []


def check_early_losses(holds: Holds) -> list[str]:
    """Check that no loss is reported before the lease has expired. Safe faults never remove a key."""
    violations = []
    for hold in holds:
        noticed = min([*hold.loss_reports, *(at for at, held in hold.checks if not held)], default=hold.until)
        if noticed < hold.until - 0.002:  # the worker overestimates `until` by up to 1 ms
            violations.append(f"loss: {hold.hold} lost {hold.until - noticed:.3f} s before its lease ended")
    return violations


def check_watchdog(holds: Holds, faults: FaultHistory) -> list[str]:
    """Check that a hold survives a blocked loop or a kept GIL, unless another fault may have prevented its renewal."""
    others = [fault for fault in (*faults.journal, *faults.slow) if fault.kind not in ("block", "keep_gil")]
    # A release before 0.6 renews no lease while it keeps the GIL, so its leases may be about to expire afterwards.
    others += [
        FaultRecord("keep_gil", begin, end, hold.worker)
        for hold in holds
        if not hold.can_rescue
        for begin, end in hold.kept_gil
    ]
    violations = []
    for hold in holds:
        for thread, stalls in (("watchdog", hold.blocked), ("rescue", hold.kept_gil)):
            for begin, end in stalls:
                after = [held for at, held in hold.checks if at >= end][:1]
                if after == [False] and not any(_disturbs(fault, hold, begin, end) for fault in others):
                    violations.append(
                        f"{thread}: {hold.hold} is lost after its loop was blocked from {begin:.4f}"
                    )
    return violations


def _disturbs(fault: FaultRecord, hold: Hold, begin: float, end: float) -> bool:
    """Return whether a fault may have prevented the renewal of a lease between `begin` and `end`."""
    if fault.kind == "slow" and (fault.worker or fault.end - fault.begin < hold.ex / 3):
        return False  # the blocked loop itself is no excuse, and neither is a short delay of the proxies
    concerns = fault.worker.split(".")[0] in ("", hold.worker.split(".")[0])
    return concerns and fault.begin < end and fault.end + RECOVERY_TIME > begin - hold.ex


def check_traffic(holds: Holds, span: float, workers: int, faults: int, wanted: int) -> list[str]:
    """Check that the run had enough acquisitions, renewals and faults to prove anything."""
    processes = {hold.worker.split(".")[0] for hold in holds}
    changes = 0
    by_key: dict[str, Hold] = {}
    for hold in sorted(holds, key=lambda hold: hold.acquired_at):
        before = by_key.get(hold.key)
        changes += before is not None and before.worker != hold.worker
        by_key[hold.key] = hold
    counted = {
        "acquisitions": (len(holds), round(10 * span)),
        "times a key went to another process": (changes, round(3 * span)),
        "leases renewed under work": (sum(hold.renewed for hold in holds), round(span / 2)),
        "processes that worked": (len(processes), workers),
        "faults": (faults, wanted),
    }
    few = [(what, count, least) for what, (count, least) in counted.items() if count < least]
    return [f"traffic: {what}: {count} of {least}" for what, count, least in few]
