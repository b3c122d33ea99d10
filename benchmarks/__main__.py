"""Run the scenarios, print their tables, and write the figures as JSON.

The exit status is 1 if a scenario fails to run. A missed target does not change it.
"""

from __future__ import annotations

import argparse
import dataclasses
import importlib
import json
import math
import platform
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from benchmarks import table
from benchmarks.bench import ROOT, Bench, Row, WorkerError
from benchmarks.scenarios import ORDER
from benchmarks.server import server_program

RESULTS = ROOT / "build" / "benchmarks.json"


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument(
        "scenarios", nargs="*", metavar="SCENARIO", help=f"by default all of: {', '.join(ORDER)}"
    )
    parser.add_argument(
        "--quick", action="store_true", help="one short round: tests the benchmarks, but measures little"
    )
    parser.add_argument("--output", type=Path, default=RESULTS, help="the JSON file (%(default)s)")
    options = parser.parse_args()
    unknown = sorted(set(options.scenarios) - set(ORDER))
    if unknown:
        parser.error(f"no such scenario: {', '.join(unknown)}")
    return options


def main() -> int:
    options = arguments()
    results = run_all(options.scenarios or list(ORDER), Bench(quick=options.quick))
    options.output.parent.mkdir(parents=True, exist_ok=True)
    options.output.write_text(json.dumps(results, indent=1) + "\n")
    print(f"\nfigures: {options.output}")
    return int(any("error" in scenario for scenario in results["scenarios"].values()))


def run_all(names: list[str], bench: Bench) -> dict[str, Any]:
    """Run and print the scenarios, and return the results for the JSON file. A failure does not stop the others."""
    rows: list[tuple[str, Row | None]] = []
    results: dict[str, Any] = {"machine": machine(), "quick": bench.quick, "scenarios": {}}
    for name in names:
        scenario = importlib.import_module(f"benchmarks.scenarios.{name}")
        begin = time.monotonic()
        try:
            row = scenario.run(bench)
        except (WorkerError, OSError, RuntimeError, subprocess.SubprocessError) as error:
            rows.append((scenario.TITLE, None))
            results["scenarios"][name] = {"title": scenario.TITLE, "error": str(error)}
            print(f"{scenario.TITLE}: failed to run: {error}\n", flush=True)
            continue
        seconds = time.monotonic() - begin
        rows.append((scenario.TITLE, row))
        results["scenarios"][name] = record(scenario.TITLE, scenario.TARGET, row, seconds)
        print("\n".join(table.lines(scenario.TITLE, scenario.TARGET, row, seconds)), "\n", flush=True)
    print("\n".join(table.summary(rows)))
    return results


def record(title: str, target: str, row: Row, seconds: float) -> dict[str, Any]:
    """Convert a row for the JSON file."""
    checks = [{**dataclasses.asdict(check), "met": check.met} for check in row.checks]
    figures = {name: dataclasses.asdict(value) for name, value in row.figures.items()}
    found = {"title": title, "target": target, "met": row.met, "seconds": round(seconds, 1)}
    return {**found, "checks": finite(checks), "figures": finite(figures), "table": row.table}


def finite(value: Any) -> Any:
    """Replace infinite times, which JSON cannot represent, by null."""
    if isinstance(value, dict):
        return {key: finite(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [finite(inner) for inner in value]
    return None if isinstance(value, float) and not math.isfinite(value) else value


def machine() -> dict[str, str]:
    """Describe the machine and the server."""
    words = subprocess.run([server_program(), "--version"], capture_output=True, text=True).stdout.split()
    version = next((word[2:] for word in words if word.startswith("v=")), "")
    return {
        "python": platform.python_version(),
        "system": f"{platform.system()} {platform.machine()}",
        "server": f"{words[0]} {version}",
        "cpus": str(len(Bench().placements["two"].client | Bench().placements["two"].server) or "not pinned"),
    }


if __name__ == "__main__":
    sys.exit(main())
