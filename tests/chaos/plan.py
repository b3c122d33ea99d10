"""The fault plan: which fault occurs when. It depends only on the seed and the run's settings."""

from __future__ import annotations

import random
import subprocess
from dataclasses import dataclass
from pathlib import Path

WORKERS = 6

# The kinds of faults, with their shares in percent. Only unsafe faults are meant to cause the loss of a lock.
SAFE = {
    "delay": 14,  # all data is delayed
    "cut": 17,  # connections are closed, possibly in the middle of a reply
    "black_hole": 11,  # connections are accepted, but all data is dropped
    "half_open": 13,  # data is dropped in one direction
    "dns_failure": 4,  # connections are closed, and the server's host name cannot be resolved for a while
    "slow_login": 4,  # connections are closed, and the first reply on each new one is delayed
    "stop": 15,  # a process is suspended, and resumes before its leases expire
    "kill": 7,  # a process is killed, and another one started
    "restart": 4,  # the server is killed, and started with its data
    "silence": 4,  # the server is suspended
    "block": 4,  # a critical section blocks its event loop for twice its TTL
    "keep_gil": 3,  # likewise, in C calls that keep the GIL
}
UNSAFE = {
    "delete": 72,  # another client deletes a holder's key
    "stop_beyond": 17,  # a process is suspended until all its leases have expired
    "restart_empty": 11,  # the server is killed, and started without data
}
PLANS = {"safe": SAFE, "unsafe": UNSAFE}
RATE = {"safe": 7.0, "unsafe": 4.5}  # faults per second
MIGRATION_INTERVAL = 2.0  # seconds; on a cluster, in addition to the faults of either plan
MIGRATION_SECONDS = 0.1, 1.5  # the shortest and the longest

# The shortest and the longest duration of each kind, in seconds.
_DURATIONS = {
    "delay": (0.1, 1.0),
    "black_hole": (0.2, 2.0),
    "half_open": (0.2, 2.0),
    "dns_failure": (0.1, 1.0),
    "slow_login": (0.2, 1.0),
    "stop": (0.1, 1.5),
    "restart": (0.0, 0.4),
    "silence": (0.1, 1.2),
    "stop_beyond": (0.1, 0.5),  # beyond the end of the leases
    "restart_empty": (0.0, 0.2),
}
_SERVER_FAULTS = ("restart", "silence", "delete", "restart_empty")


@dataclass(frozen=True)
class Fault:
    """A planned fault, which begins `at` seconds after the start and lasts for `seconds`.

    Attributes:
        worker: The index of the affected worker, or -1 for a fault of the server.
        amount: The seconds of each delay. For a cut, the bytes of a reply that still pass, or -1 to cut at once.
        mode: "rst" or "fin" to close the connection, or "dead" to leave it open and unresponsive. For a half-open
            connection, "up" or "down" comes first.
    """

    at: float
    kind: str
    worker: int
    seconds: float
    amount: float
    mode: str


def counts(weights: dict[str, int], total: int) -> dict[str, int]:
    """Divide `total` according to the weights, but give each kind at least one."""
    whole = sum(weights.values())
    shares = {kind: max(1, total * weight // whole) for kind, weight in weights.items()}
    most = max(weights, key=lambda kind: weights[kind])
    shares[most] = max(1, shares[most] + total - sum(shares.values()))
    return shares


def _amount(kind: str, rng: random.Random) -> float:
    if kind == "delay":
        return rng.choice((rng.uniform(0.0, 0.02), rng.uniform(0.02, 0.5)))
    if kind == "cut":
        return rng.choice((-1, rng.randrange(0, 40)))
    return rng.uniform(0.1, 0.9) if kind == "slow_login" else 0.0


def _mode(kind: str, rng: random.Random) -> str:
    if kind == "cut":
        return rng.choice(("rst", "fin"))
    if kind == "black_hole":
        return rng.choice(("rst", "dead"))
    if kind == "half_open":
        return rng.choice(("up rst", "up dead", "down rst", "down dead"))
    return ""


def make_plan(seed: int, plan: str, span: float, workers: int = WORKERS, only: str = "") -> list[Fault]:
    """Return the faults of one run in order. `only` restricts them to one kind."""
    rng = random.Random(f"{seed} {plan} {span} {workers}")
    total = round(RATE[plan] * span)
    weights = {only: 1} if only else PLANS[plan]
    kinds = [kind for kind, count in counts(weights, total).items() for _ in range(count)]
    rng.shuffle(kinds)
    faults = []
    for i, kind in enumerate(kinds):
        at = (i + rng.random()) * span / len(kinds)
        worker = -1 if kind in _SERVER_FAULTS else rng.randrange(workers)
        seconds = rng.uniform(*_DURATIONS.get(kind, (0.0, 0.0)))
        faults.append(Fault(at, kind, worker, seconds, _amount(kind, rng), _mode(kind, rng)))
    return faults


def with_migrations(faults: list[Fault], seed: int, span: float) -> list[Fault]:
    """Add slot migrations to a plan. Its other faults stay those that the seed has on every topology."""
    rng = random.Random(f"{seed} migrations {span}")
    starts = [(i + rng.random()) * MIGRATION_INTERVAL for i in range(int(span / MIGRATION_INTERVAL))]
    migrations = [Fault(at, "migrate", -1, rng.uniform(*MIGRATION_SECONDS), 0.0, "") for at in starts]
    return sorted(faults + migrations, key=lambda fault: fault.at)


def seed_of_commit() -> int:
    """Derive a seed from the current commit, or return 1 outside a git clone."""
    command = ["git", "rev-parse", "HEAD"]
    try:
        done = subprocess.run(command, cwd=Path(__file__).parent, capture_output=True, text=True)
    except OSError:
        return 1
    return int(done.stdout.strip()[:12], 16) if done.returncode == 0 else 1
