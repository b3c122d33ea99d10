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
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from multiprocessing.pool import ThreadPool
from pathlib import Path

from network.hosts import Loopback, find_obstacle
from support.released import ROOT
from support.servers import MEMORY, found_binaries

from chaos.clock import now
from chaos.plan import seed_of_commit
from chaos.recovery.names import Names
from chaos.recovery.plan import Plan, draw_plan
from chaos.recovery.remote import select_packages
from chaos.recovery.report import Report
from chaos.recovery.round import Round
from chaos.recovery.scenarios import SCENARIOS
from chaos.recovery.shapes import WORDS
from chaos.recovery.sites import Pods, Site


def run_round(network: Loopback | None, names: Names, plan: Plan) -> Report:
    (logs := ROOT / "build/chaos").mkdir(parents=True, exist_ok=True)
    folder, started = Path(tempfile.mkdtemp(prefix=f"{plan.name}-{plan.kind}-", dir=logs)), now()
    try:
        with ExitStack() as stack:
            if plan.shape.is_advised:
                site = Pods(stack, plan.kind, plan.shape, network, names)
            else:
                site = Site(stack, plan.kind, plan.shape)
            report = Round(
                stack, SCENARIOS[plan.name], site, names, f"{plan.name} {plan.seed}", folder
            ).play()
    except Exception:  # the other rounds still run
        report = Report(failures=[f"the round was not completed:\n{traceback.format_exc()}"])
    gc.collect()  # closes the lock connections of the controller's client
    lines = [f"{plan}: {now() - started:.0f} s", *report.figures(), *report.problems()]
    if report.has_passed:
        shutil.rmtree(folder)
    else:
        lines += [f"logs: {folder}", f"repeat: {plan.command}"]
    print("\n  ".join(lines), flush=True)
    return report


def parse_options() -> argparse.Namespace:
    kinds, words = list(found_binaries()), [word for each in WORDS for word in each.values()]
    parser = argparse.ArgumentParser(prog="python -m chaos.recovery", description=__doc__)
    parser.add_argument("--only", nargs="+", default=["*"], help=f"patterns for {', '.join(SCENARIOS)}")
    parser.add_argument("--server", choices=kinds, help="by default, the seed selects one for each round")
    parser.add_argument("--shape", nargs="+", default=[], choices=words, help="the seed selects the rest")
    parser.add_argument("--seed", type=int, default=int(os.environ.get("SEED") or seed_of_commit()))
    parser.add_argument("--seeds", type=int, default=1, help="the number of consecutive seeds to run")
    parser.add_argument("--jobs", type=int, default=2, help="the number of rounds at a time")
    parser.add_argument("--path", default="", help="a PYTHONPATH with other packages for the clients")
    options = parser.parse_args()
    if unknown := [pattern for pattern in options.only if not fnmatch.filter(SCENARIOS, pattern)]:
        parser.error(f"no scenario matches {', '.join(unknown)}")
    if min(options.seeds, options.jobs) < 1:
        parser.error("--seeds and --jobs must be at least 1")
    return options


def plan_rounds(options: argparse.Namespace, obstacle: str) -> Iterator[Plan]:
    """Yield the selected rounds, and print what is skipped. `obstacle` says why there are no network namespaces."""
    kinds, words = [options.server] if options.server else list(found_binaries()), options.shape
    if obstacle:
        print(
            f"SKIPPED: advised clients, clusters with one shard, host names and dropped packets: {obstacle}"
        )
        words = [*words, "default"]
    names = [name for name in SCENARIOS if any(fnmatch.fnmatch(name, each) for each in options.only)]
    for seed in range(options.seed, options.seed + options.seeds):
        for name in names:
            if plan := draw_plan(name, seed, kinds, words):
                yield plan
            elif seed == options.seed:
                print(f"SKIPPED: {name} has no {' '.join([*words, 'shape'])} on {' or '.join(kinds)}")


def main() -> int:
    options, obstacle = parse_options(), find_obstacle()
    if not (plans := list(plan_rounds(options, obstacle))):
        sys.exit("no round can run with these options")
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))  # stops the servers
    logging.disable(logging.WARNING)  # the controller's own locks are unprotected on purpose
    total, network = Report(), None
    with ExitStack() as stack:
        if not obstacle:
            network = stack.enter_context(closing(Loopback()))
            network.enter()
        names = Names(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="arl-", dir=MEMORY))))
        names.install()
        print(f"SEED={options.seed}, {select_packages(options.path)}", flush=True)
        with ThreadPool(options.jobs) as threads:  # unlike an executor's threads, these do not delay an exit
            for report in threads.map(partial(run_round, network, names), plans, chunksize=1):
                total.add(report)
    print("all rounds:", *total.figures(), sep="\n  ")
    print(f"{len(total.verdicts)} clients, {len(total.stuck)} stuck, {len(total.failures)} other failures")
    return 0 if total.has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
