"""Run pytest, rerun the failed tests that are marked `wall_clock` once, and print the real results.

    python tools/run_tests.py [--fail-on-warnings] [pytest's arguments]

The plugin tests/python/support/results.py decides which failures may be rerun. If AIOREDLOCK_TEST_LEDGER names a
file, each result is appended to it for the summary of .ci/run.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import IO

# Pairs of an outcome and a test. "rerun" comes in addition to the test's "passed", "failed" or "skipped".
Results = list[tuple[str, str]]


@dataclass
class Run:
    """The results of one pytest process. The sets hold node IDs."""

    passed: set[str]
    failed: set[str]
    skipped: set[str]
    warned: set[str]
    may_rerun: set[str]
    error: str | None  # a failure of the process that no failed test explains


def run_pytest(arguments: list[str], env: Mapping[str, str] = os.environ, log: IO[str] | None = None) -> Run:
    """Run pytest once. Its output goes to `log`, or to ours."""
    events: dict[str, set[str]] = defaultdict(set)
    with tempfile.NamedTemporaryFile("r") as file:
        command = [sys.executable, "-m", "pytest", f"--results={file.name}", *arguments]
        status = subprocess.run(command, env=env, stdout=log, stderr=log).returncode
        for event, test in map(json.loads, file):
            events[event].add(test)
    failed = events["failed"]
    completed = "completed" in events and status == (1 if failed else 0)
    return Run(
        passed=events["passed"] - failed,
        failed=failed,
        skipped=events["skipped"] - events["passed"] - failed,
        warned=events["warned"] - failed,
        may_rerun=failed - events["final"] if completed else set(),
        error=None if completed else f"pytest did not complete normally (exit status {status})",
    )


def finish(
    first: Run, arguments: list[str], env: Mapping[str, str] = os.environ, fail_on_warnings: bool = False
) -> Results:
    """Rerun the eligible failures of `first`, one at a time in a new process, and return the final results."""
    runs = [first]
    if first.may_rerun:
        print("Rerunning the failed tests that depend on wall-clock time", flush=True)
        runs.append(run_pytest([*arguments, "-n0", *(f"--only={test}" for test in first.may_rerun)], env))
    passed = first.passed | runs[-1].passed
    failed = (first.failed - passed) | {run.error for run in runs if run.error}
    if fail_on_warnings:
        failed |= {f"a warning in {test}" for run in runs for test in run.warned}
    outcomes = {"passed": passed, "skipped": first.skipped, "rerun": first.may_rerun, "failed": failed}
    return [(outcome, test) for outcome, tests in outcomes.items() for test in sorted(tests)]


def report(results: Results) -> bool:
    """Print the summary, append to the ledger, and return whether nothing failed."""
    if ledger := os.environ.get("AIOREDLOCK_TEST_LEDGER"):
        with open(ledger, "a") as file:
            file.writelines(f"{outcome} {test}\n" for outcome, test in results)
    for outcome, test in results:
        if outcome in ("rerun", "failed"):
            print(f"{outcome.upper()}: {test}")
    counts = Counter(outcome for outcome, _ in results)
    print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return not counts["failed"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--fail-on-warnings", action="store_true")
    options, arguments = parser.parse_known_args()
    results = finish(run_pytest(arguments), arguments, fail_on_warnings=options.fail_on_warnings)
    return 0 if report(results) else 1


if __name__ == "__main__":
    sys.exit(main())
