"""Run the safe and the unsafe fault plan, in rounds of a minute that each have their own seed.

    SECONDS=60 SEED=n python -m chaos [--topology single|sentinel|cluster ...] [--mixed]

The exit status is 1 if a checker finds a violation, or if too little has happened.
"""

from __future__ import annotations

import argparse
import itertools
import os
import signal
import sys
import time
from collections import Counter
from pathlib import Path

from support.servers import found_binaries

from chaos.claims import check_coverage
from chaos.controller import Setup, Verdict, run_plan, subjects_of, workers_for
from chaos.plan import PLANS, seed_of_commit
from chaos.releases import CURRENT, MIXED_RELEASES, Version, built_releases
from chaos.topologies import TOPOLOGIES

ROUND_SECONDS = 60.0  # seconds
OVERHEAD = 7.0  # seconds of a run without faults, in which its processes start and exit and the checkers run
MIN_RUN_SECONDS = 10.0
MIN_FAULTS = 200  # in a round of a minute
MIN_FAULTS_PER_PLAN = 60
MAX_PRINTED_VIOLATIONS = 20  # of each run


def round_lengths(seconds: float) -> list[float]:
    """Divide `seconds` into rounds, and return their lengths."""
    rounds = max(1, round(seconds / ROUND_SECONDS))
    return [seconds / rounds] * rounds


def fault_seconds(seconds: float) -> float:
    """Return for how long each plan injects faults in a round of `seconds`."""
    return seconds / len(PLANS) - OVERHEAD


def show(setup: Setup, verdict: Verdict) -> None:
    faults = ", ".join(f"{kind} {count}" for kind, count in sorted(verdict.faults.items()))
    counts = ", ".join(f"{what} {count}" for what, count in verdict.counts.items())
    total = sum(verdict.faults.values())
    print(f"  {setup.plan}: {total} faults ({faults}); {counts}; {len(verdict.violations)} violations")
    for violation in verdict.violations[:MAX_PRINTED_VIOLATIONS]:
        print(f"    {violation}")
    sys.stdout.flush()


def run_round(
    seed: int, seconds: float, server: str, topology: str, versions: tuple[Version, ...], keep: Path
) -> tuple[Counter[str], bool]:
    """Run both plans with one seed. Return the number of faults of each, and whether the round has passed."""
    print(
        f"SEED={seed} SECONDS={seconds:g} TOPOLOGY={topology} on {server}: {', '.join(map(str, versions))}",
        flush=True,
    )
    span = fault_seconds(seconds)
    faults: Counter[str] = Counter()
    passed, family = True, {version: [] for version in versions}
    for plan in PLANS:
        setup = Setup(seed, plan, span, server, workers_for(versions), topology=topology, versions=versions)
        verdict = run_plan(setup, keep)
        show(setup, verdict)
        faults[plan] = sum(verdict.faults.values())
        passed = passed and not verdict.violations
        for version, claims in verdict.family.items():
            family[version] += claims
    for version, claims in family.items():  # over both plans: the safe one can stall a lock for most of a run
        if missing := check_coverage(claims, subjects_of(version)):
            print(f"  {version}: " + "; ".join(missing))
            passed = False
    share = span / fault_seconds(ROUND_SECONDS)
    if faults.total() < MIN_FAULTS * share or min(faults.values()) < MIN_FAULTS_PER_PLAN * share:
        print(f"  too few faults: {dict(faults)}")
        passed = False
    return faults, passed


def main() -> int:
    parser = argparse.ArgumentParser(prog="chaos", description=__doc__)
    parser.add_argument("--seconds", type=float, default=float(os.environ.get("SECONDS") or 60))
    parser.add_argument("--seed", type=int, default=int(os.environ.get("SEED") or seed_of_commit()))
    parser.add_argument(
        "--keep", type=Path, default=Path("build/chaos"), help="where failed runs leave files"
    )
    parser.add_argument("--topology", nargs="+", choices=TOPOLOGIES, help="each one runs for all the seconds")
    parser.add_argument("--mixed", action="store_true", help="add earlier releases; implies every topology")
    arguments = parser.parse_args()
    topologies = arguments.topology or (TOPOLOGIES if arguments.mixed else ["single"])
    if arguments.seconds < MIN_RUN_SECONDS * len(PLANS):
        parser.error(f"both plans need {MIN_RUN_SECONDS * len(PLANS):g} seconds at least")
    # Exit normally on SIGTERM, so that the servers and workers are stopped.
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
    began = time.monotonic()
    servers = list(found_binaries())
    total: Counter[str] = Counter()
    failed = []
    rounds = itertools.product(round_lengths(arguments.seconds), topologies)
    with built_releases(MIXED_RELEASES if arguments.mixed else ()) as releases:
        for seed, (seconds, topology) in enumerate(rounds, arguments.seed):
            server = servers[seed % len(servers)]
            faults, passed = run_round(seed, seconds, server, topology, (CURRENT, *releases), arguments.keep)
            total += faults
            if not passed:
                failed.append(seed)
    print(f"{total.total()} faults ({dict(total)}) in {time.monotonic() - began:.0f} s")
    print(f"FAILED with the seeds {failed}" if failed else "no violation")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("stopped; nothing is left running")
