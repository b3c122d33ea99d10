"""Time `python -m aioredlock_c who` against `redis-cli --scan` on a private server full of unrelated keys.

    python -m benchmarks.listing [--keys N] [--rounds N] [--values text|uuid] [--no-scripts]

Both run as processes, alternately, so the times include startup. The result is printed as JSON.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import time
import uuid
from contextlib import ExitStack
from statistics import median

from redis import Redis

from aioredlock_c.sync import Lock

from .server import running

LOCKS = 10
BATCH = 10_000


def fill(client: Redis, keys: int, uuids: bool) -> None:
    """Store keys that are not locks."""
    for first in range(0, keys, BATCH):
        numbers = range(first, min(first + BATCH, keys))
        client.mset({f"cache:{n}": str(uuid.uuid4()) if uuids else f"value {n:<94}" for n in numbers})


def timed(command: list[str], expected_lines: int) -> float:
    """Return the seconds that a command takes. Exit if its output is incomplete."""
    with tempfile.TemporaryFile() as output:
        start = time.perf_counter()
        subprocess.run(command, stdout=output, check=True)
        elapsed = time.perf_counter() - start
        output.seek(0)
        if (lines := len(set(output))) != expected_lines:
            sys.exit(f"{command[0]} printed {lines} distinct lines instead of {expected_lines}")
    return elapsed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--values", choices=["text", "uuid"], default="text")
    parser.add_argument("--no-scripts", action="store_true", help="list as a user who may not run EVAL")
    options = parser.parse_args()
    cli = shutil.which("redis-cli") or shutil.which("valkey-cli")
    if cli is None:
        sys.exit("benchmarks.listing needs redis-cli or valkey-cli on the PATH")

    with running() as server, Redis(host=server.host, port=server.port) as client, ExitStack() as locks:
        fill(client, options.keys, options.values == "uuid")
        for number in range(LOCKS):
            locks.enter_context(Lock(client, f"job:{number}"))
        scripts = "-@scripting" if options.no_scripts else "+@scripting"
        client.acl_setuser(
            "operator", enabled=True, passwords="+benchmark", keys="*", categories=["+@all", scripts]
        )
        url = f"redis://operator:benchmark@{server.host}:{server.port}"
        scan, who = [], []
        for _ in range(options.rounds):
            scan.append(
                timed([cli, "-h", server.host, "-p", str(server.port), "--scan"], options.keys + LOCKS)
            )
            who.append(timed([sys.executable, "-m", "aioredlock_c", "who", "--url", url], LOCKS))

    ratios = [ours / theirs for ours, theirs in zip(who, scan, strict=True)]
    figures = {
        "scan_seconds": median(scan),
        "who_seconds": median(who),
        "ratio": median(ratios),
        "ratio_min": min(ratios),
        "ratio_max": max(ratios),
    }
    print(json.dumps(vars(options) | {name: round(value, 2) for name, value in figures.items()}))


if __name__ == "__main__":
    main()
