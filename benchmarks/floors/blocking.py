"""Build and run blocking.c, with the same hiredis as the extension."""

from __future__ import annotations

import functools
import os
import shlex
import subprocess
from pathlib import Path

from benchmarks.floors import Pair

ROOT = Path(__file__).resolve().parent.parent.parent
SOURCE = Path(__file__).with_name("blocking.c")


@functools.cache
def build() -> str:
    """Compile the program and return its path. The Makefile has written the flags for hiredis."""
    flags: dict[str, list[str]] = {}
    for line in (ROOT / "build" / "hiredis.mk").read_text().splitlines():
        name, _, words = line.partition(":=")
        flags[name.strip()] = shlex.split(words)
    target = ROOT / "build" / "bench-blocking"
    compiler = shlex.split(os.environ.get("CC", "cc"))
    command = [
        *compiler,
        "-O3",
        *flags["HIREDIS_CFLAGS"],
        str(SOURCE),
        "-o",
        str(target),
        *flags["HIREDIS_LIBS"],
    ]
    subprocess.run(command, cwd=ROOT, check=True)
    return str(target)


def run(program: str, pair: Pair, port: int, count: int, depth: int = 1) -> tuple[float, float]:
    """Return the elapsed and CPU seconds of `count` pairs, of which `depth` are sent together."""
    words = [program, str(port), pair.key, pair.token, pair.channel, str(pair.ttl_ms), pair.script]
    words += [str(count), str(depth)]
    out = subprocess.run(words, check=True, capture_output=True, text=True).stdout.split()
    return int(out[0]) / 1e9, int(out[1]) / 1e9
