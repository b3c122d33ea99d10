"""Fail over real servers. Exit with status 1 if a protected lock has two holders, or an unprotected lock does not."""

from __future__ import annotations

import argparse
import itertools
import os
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from support.released import ROOT
from support.servers import found_binaries

from chaos.failover.scenario import SCENARIOS, Run
from chaos.failover.topologies import ScenarioError
from chaos.plan import seed_of_commit
from chaos.releases import MIXED_RELEASES, Version, built_releases

DEFAULT_RELEASE = "6e18bed"


def check_overlaps(run: Run) -> list[str]:
    """Print a line for each group of locks, and return the violations of mutual exclusion."""
    for group, contests in itertools.groupby(run.contests, lambda contest: contest.group):
        found = [run.overlaps(contest) for contest in contests]
        longest = f", for up to {max(map(sum, found)):.1f} s" if any(found) else ""
        print(f"  {group:<44} two holders of {sum(map(bool, found))} of {len(found)} locks{longest}")
    return [
        f"{contest.key} had two holders for {sum(found):.1f} s"
        for contest in run.contests
        if not contest.expects_overlap and (found := run.overlaps(contest))
    ]


def passes(name: str, kind: str, use_tls: bool, earlier: list[Version]) -> bool:
    print(f"{name} on {kind}{' with TLS' * use_tls}", flush=True)
    (logs := ROOT / "build/chaos").mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix=f"{name}-{kind}-", dir=logs))
    started, failures = time.monotonic(), []
    with ExitStack() as stack:
        run = Run(stack, SCENARIOS[name], kind, use_tls, folder, earlier)
        try:
            run.play()
        except ScenarioError as error:
            failures.append(str(error))
    failures += check_overlaps(run)
    if failures:
        print(*(f"  FAILED: {each}" for each in failures), f"  logs: {folder}", sep="\n", flush=True)
    else:
        print(f"  as expected, in {time.monotonic() - started:.0f} s", flush=True)
        shutil.rmtree(folder)
    return not failures


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m chaos.failover", description=__doc__)
    parser.add_argument("--only", choices=SCENARIOS, help="run one scenario")
    parser.add_argument("--all", action="store_true", help="use every server, with and without TLS")
    parser.add_argument("--mixed", action="store_true", help=f"use the releases {', '.join(MIXED_RELEASES)}")
    parser.add_argument(
        "--seed",
        type=int,
        default=int(os.environ.get("SEED") or seed_of_commit()),
        help="selects each scenario's server, and whether it uses TLS",
    )
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))  # stops the servers
    kinds = list(found_binaries())
    if options.all:
        runs = list(itertools.product(SCENARIOS, kinds, (False, True)))
    else:
        print(f"SEED={options.seed}")
        runs = [(name, kinds[n % len(kinds)], n % 2 == 1) for n, name in enumerate(SCENARIOS, options.seed)]
    with built_releases(MIXED_RELEASES if options.mixed else [DEFAULT_RELEASE]) as earlier:
        results = [passes(name, *rest, earlier) for name, *rest in runs if options.only in (None, name)]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
