"""The benchmarks of `make bench`. Each figure is a ratio to another lock that is measured in the same run.

`python -m benchmarks --help` explains the options. `scenarios` has one module for each part of a run, and most other
modules are workers that the scenarios start in new processes. `floors` is the lower bound, a blocking loop in C.
`python -m benchmarks.compare CLONE` compares two builds.
"""

import os
import sys
from pathlib import Path

BUILD = "AIOREDLOCK_BUILD"  # this environment variable names another clone, whose aioredlock_c is measured

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/python"))  # for support.servers

if BUILD in os.environ:
    sys.path.insert(0, os.environ[BUILD])
