"""Disturb real servers. Exit with status 1 if a client stays stuck afterwards, or a protected lock has two holders."""

from __future__ import annotations

import argparse
import fnmatch
import gc
import logging
import os
import shutil
import signal
import sys
import tempfile
import traceback
from contextlib import ExitStack
from multiprocessing.pool import ThreadPool
from pathlib import Path

from support.released import ROOT
from support.servers import found_binaries

from chaos.clock import now
from chaos.plan import seed_of_commit
from chaos.recovery.remote import select_packages
from chaos.recovery.report import Report
from chaos.recovery.round import Round
from chaos.recovery.scenarios import SCENARIOS


def run_round(name: str, kind: str, seed: int) -> Report:
    (logs := ROOT / "build/chaos").mkdir(parents=True, exist_ok=True)
    folder, started = Path(tempfile.mkdtemp(prefix=f"{name}-{kind}-", dir=logs)), now()
    try:
        with ExitStack() as stack:
            report = Round(stack, SCENARIOS[name], kind, f"{name} {seed}", folder).play()
    except Exception:  # the other rounds still run
        report = Report(failures=[f"the round was not completed:\n{traceback.format_exc()}"])
    gc.collect()  # closes the lock connections of the controller's client
    lines = [f"{name} on {kind}, seed {seed}: {now() - started:.0f} s", *report.figures(), *report.problems()]
    if report.has_passed:
        shutil.rmtree(folder)
    else:
        lines += [
            f"logs: {folder}",
            f'repeat: make recovery SEED={seed} ARGS="--only {name} --server {kind}"',
        ]
    print("\n  ".join(lines), flush=True)
    return report


def main() -> int:
    kinds = list(found_binaries())
    parser = argparse.ArgumentParser(prog="python -m chaos.recovery", description=__doc__)
    parser.add_argument("--only", nargs="+", default=["*"], help=f"patterns for {', '.join(SCENARIOS)}")
    parser.add_argument("--server", choices=kinds, help="by default, the seed selects one for each round")
    parser.add_argument("--seed", type=int, default=int(os.environ.get("SEED") or seed_of_commit()))
    parser.add_argument("--seeds", type=int, default=1, help="the number of consecutive seeds to run")
    parser.add_argument("--jobs", type=int, default=2, help="the number of rounds at a time")
    parser.add_argument("--path", default="", help="a PYTHONPATH with other packages for the clients")
    options = parser.parse_args()
    if unknown := [pattern for pattern in options.only if not fnmatch.filter(SCENARIOS, pattern)]:
        parser.error(f"no scenario matches {', '.join(unknown)}")
    if min(options.seeds, options.jobs) < 1:
        parser.error("--seeds and --jobs must be at least 1")
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))  # stops the servers
    logging.disable(logging.WARNING)  # the controller's own locks are unprotected on purpose
    rounds = [
        (name, options.server or kinds[number % len(kinds)], seed)
        for seed in range(options.seed, options.seed + options.seeds)
        for number, name in enumerate(SCENARIOS, seed)
        if any(fnmatch.fnmatch(name, pattern) for pattern in options.only)
    ]
    print(f"SEED={options.seed}, {select_packages(options.path)}", flush=True)
    total = Report()
    with ThreadPool(options.jobs) as threads:  # unlike an executor's threads, these do not delay an exit
        for report in threads.starmap(run_round, rounds, chunksize=1):
            total.add(report)
    print("all rounds:", *total.figures(), sep="\n  ")
    print(f"{len(total.verdicts)} clients, {len(total.stuck)} stuck, {len(total.failures)} other failures")
    return 0 if total.has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
