"""Each mutant of the simulator still fits the source. Otherwise only a long run would find out."""

import runpy
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_every_mutant_applies():
    script = runpy.run_path(ROOT / "tests/sim/mutants.py")
    for name, text in script["read_mutants"](ROOT).items():
        assert script["mutated_sources"](text, ROOT), name
