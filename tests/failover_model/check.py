"""Check failover.pml, the model of protect_locks(), with spin and a C compiler.

The safe variants must have no history with two holders. Each mutant removes one rule, or one condition of the
guarantee, and must have such a history. A search that ends early fails in both cases.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

MODEL = Path(__file__).with_name("failover.pml")
MAX_MEMORY_MB = 1500
JOBS = 2  # searches at a time; each may use MAX_MEMORY_MB
MAX_DEPTH = 4_000_000
SAFE, TWO_HOLDERS, INCOMPLETE = "safe", "two holders", "incomplete"

# The values are the model's -D flags.
SAFE_VARIANTS = {
    "replicas=1": "",
    "replicas=1-two-servers": "N=2",
    "replicas=1-others-use-0": "OTHER_REPLICAS=0",
    "replicas=0": "REPLICAS=0 N=2",
    "replicas=0-others-use-1": "REPLICAS=0 N=2 OTHER_REPLICAS=1",
    # The second ID still shows a promotion that the server has not counted.
    "replicas=0-uncounted-promotion": "REPLICAS=0 N=2 RESET_STATISTICS STABLE_BACKLOG",
}
# N=2 and ONE_FAILOVER only shorten the search.
MUTANTS = {
    "P1-no-wait-for-grants": "N=2 NO_WAIT_FOR_GRANTS",
    "P1-no-wait-for-renewals": "ONE_FAILOVER NO_WAIT_FOR_RENEWALS",
    "P1-sent-before-term": "N=2 SENT_BEFORE_TERM",
    "P1-renew-after-gap": "N=2 RENEW_AFTER_GAP",
    "P2-no-grace": "N=2 NO_GRACE",
    "P2-one-tick-short": "N=2 GRACE_ONE_SHORT",
    "P2-judged-at-reply": "ONE_FAILOVER GRACE_AT_REPLY",
    "P3-no-cap": "N=2 NO_CAP",
    "P4-push-grants": "N=2 PUSH_GRANTS",
    "P5-barrier-elsewhere": "ONE_FAILOVER BARRIER_ELSEWHERE",
    # The identity of a term.
    "no-run-id": "N=2 IGNORED=RUN_ID",
    "no-attachments": "ONE_FAILOVER IGNORED=ATTACHMENTS",
    "kept-term-records-attachments": "ONE_FAILOVER OTHER_REPLICAS=0 KEPT_TERM_RECORDS_ATTACHMENTS",
    "replicas=0-no-run-id": "REPLICAS=0 N=2 IGNORED=RUN_ID",
    "replicas=0-no-replication-id": "REPLICAS=0 N=2 IGNORED=REPLICATION_ID",
    "replicas=0-no-role-changes": "REPLICAS=0 N=2 IGNORED=ROLE_CHANGES",
    "replicas=0-no-second-id": "REPLICAS=0 N=2 RESET_STATISTICS STABLE_BACKLOG IGNORED=SECOND_ID",
    # The conditions of the guarantee.
    "too-few-replicas": "ONE_FAILOVER N=4",
    "statistics-reset": "ONE_FAILOVER RESET_STATISTICS",
    "replicas=0-statistics-reset": "REPLICAS=0 N=2 RESET_STATISTICS",
    "replicas=0-old-primary-lives": "REPLICAS=0 N=2 OLD_PRIMARY_LIVES",
    "replicas=0-old-primary-restarts": "REPLICAS=0 N=2 OLD_PRIMARY_RESTARTS",
}
VARIANTS = SAFE_VARIANTS | MUTANTS


def run(folder: Path, *command: str) -> str:
    """Return the output of a command that must succeed."""
    done = subprocess.run(command, cwd=folder, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    if done.returncode != 0:
        sys.exit(f"{shlex.join(command)} failed with status {done.returncode}:\n{done.stdout}")
    return done.stdout


def build(folder: Path, defines: list[str], *options: str) -> None:
    """Generate and compile the verifier, `pan`."""
    shutil.copy(MODEL, folder)
    run(folder, "spin", *defines, "-a", MODEL.name)
    compiler = shlex.split(os.environ.get("CC", "cc"))
    # Partial-order reduction gains nothing with a single process.
    fixed = ["-O1", "-w", "-DSAFETY", "-DNOREDUCE", f"-DMEMLIM={MAX_MEMORY_MB}"]
    run(folder, *compiler, *fixed, *options, "-o", "pan", "pan.c")


def verdict(output: str) -> str:
    """Classify the output of `pan`, which also reports "errors: 0" when it runs out of depth or memory."""
    if re.search(r"assertion violated .*(valid|overtaken)\[", output):
        return TWO_HOLDERS
    ended_early = re.search("too small|not completed|out of memory|MEMLIM|Interrupted", output)
    return SAFE if "errors: 0\n" in output and not ended_early else INCOMPLETE


def check(name: str, folder: Path, depth: int) -> bool:
    """Search one variant and print the result. Return whether it is the expected one."""
    started = time.monotonic()
    defines = [f"-D{flag}" for flag in (*VARIANTS[name].split(), "SYMMETRY")]
    build(folder, defines)
    output = run(folder, "./pan", "-n", "-w22", f"-m{depth}")
    result = verdict(output)
    expected = result == (TWO_HOLDERS if name in MUTANTS else SAFE)
    states = re.search(r"(\S+) states, stored", output)
    print(
        f"{name:33} {result:12} {states[1] if states else '?':>9} states {time.monotonic() - started:4.0f} s"
    )
    if not expected:
        print(f"UNEXPECTED:\n{output}")
    sys.stdout.flush()
    return expected


def trace(name: str, folder: Path) -> bool:
    """Print a shortest history with two holders. Return whether there is one."""
    defines = [f"-D{flag}" for flag in VARIANTS[name].split()]
    build(folder, defines, "-DBFS")
    result = verdict(run(folder, "./pan", "-n", "-w22"))
    if result == TWO_HOLDERS:
        print(run(folder, "spin", *defines, "-t", "-T", MODEL.name).partition("spin:")[0], end="")
    print(result)
    return result == TWO_HOLDERS


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"Variants: {' '.join(VARIANTS)}")
    parser.add_argument("names", nargs="*", metavar="VARIANT", help="default: the safe variants")
    parser.add_argument("--mutants", action="store_true", help="check all mutants")
    parser.add_argument("--trace", action="store_true", help="print a history with two holders")
    parser.add_argument("--depth", type=int, default=MAX_DEPTH, help="the longest path that is searched")
    options = parser.parse_args()
    names = options.names or list(MUTANTS if options.mutants else SAFE_VARIANTS)
    if unknown := [name for name in names if name not in VARIANTS]:
        parser.error(f"unknown variants: {' '.join(unknown)}")
    if shutil.which("spin") is None:
        parser.error("spin is not installed")

    def passes(name: str) -> bool:
        with tempfile.TemporaryDirectory() as folder:
            return trace(name, Path(folder)) if options.trace else check(name, Path(folder), options.depth)

    with ThreadPoolExecutor(1 if options.trace else JOBS) as pool:
        passed = sum(pool.map(passes, names))
    print(f"{passed} of {len(names)} variants as expected")
    return passed < len(names)


if __name__ == "__main__":
    sys.exit(main())
