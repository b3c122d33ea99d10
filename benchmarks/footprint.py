"""What an unprotected acquire and release costs, in counts that do not depend on the machine's load."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks import BUILD
from benchmarks.bench import ROOT
from benchmarks.server import running

PAIRS = 1000


def _extension_instructions(profile: Path) -> int:
    """Add up the instructions that callgrind attributes to the C extension itself."""
    total, in_extension = 0, False
    lines = iter(profile.read_text().splitlines())
    for line in lines:
        if line.startswith("ob="):
            in_extension = "aioredlock_c/_core" in line
        elif line.startswith("calls="):
            next(lines)  # the callee's cost
        elif in_extension and line[:1].isdigit():
            total += int(line.split()[1])
    return total


def _totals(build: Path, pairs: int) -> dict[str, int]:
    with running() as server, tempfile.TemporaryDirectory() as folder:
        profile = Path(folder) / "profile"
        command = [sys.executable, "-m", "benchmarks.worker", "crowd:once"]
        if shutil.which("valgrind"):
            options = "--tool=callgrind", "--compress-strings=no", "--compress-pos=no"
            command = ["valgrind", *options, f"--callgrind-out-file={profile}", *command]
        subprocess.run(
            command,
            input=json.dumps({"kind": "ours", "url": server.url, "tasks": 1, "each": pairs, "shared": False}),
            cwd=ROOT,
            env={**os.environ, BUILD: str(build)},
            text=True,
            capture_output=True,
            check=True,
        )
        totals = {"bytes sent": int(server.admin().info("stats")["total_net_input_bytes"])}
        if profile.exists():
            totals["instructions"] = _extension_instructions(profile)
        return totals


def per_pair(build: Path) -> dict[str, int]:
    """Return the bytes sent and, if valgrind is installed, the extension's instructions, without the start-up."""
    few, many = _totals(build, 1), _totals(build, 1 + PAIRS)
    return {name: round((many[name] - few[name]) / PAIRS) for name in many}
