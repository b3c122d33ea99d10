"""tools/check_safety.py verifies that tests/FAULTS.md names existing tests for every fault."""

from __future__ import annotations

import importlib.util
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SCRIPT = ROOT / "tools/check_safety.py"

spec = importlib.util.spec_from_file_location("check_safety", SCRIPT)
assert spec is not None and spec.loader is not None
check_safety = importlib.util.module_from_spec(spec)
spec.loader.exec_module(check_safety)

PAGE = ROOT / check_safety.PAGE
TEXT = PAGE.read_text()


def problems(text: str) -> list[str]:
    return list(check_safety.problems(text, ROOT))


def test_every_fault_has_a_test_that_exists() -> None:
    assert problems(TEXT) == []
    described = check_safety.entries(TEXT)
    assert sum(map(len, described.values())) > 2 * len(described)


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        ("::test_cancelled_twice", "::test_cancelled_thrice", "no such test"),
        ("test_cancellation.py::test_cancelled_twice", "test_none.py::test_cancelled_twice", "no such file"),
        (
            "`core/test_contract.c::a_lost_lock_reports_its_reason`",
            "`core/test_contract.c::uncontained`",
            "no such test",
        ),
        (
            "`core/test_contract.c::a_lost_lock_reports_its_reason`",
            "`core/world.c::world_open`",
            "no such file",
        ),
        ("::test_stopped_holder", ": test_stopped_holder", "process-stopped: no test is named"),
    ],
)
def test_a_mistake_is_found(old: str, new: str, problem: str) -> None:
    assert old in TEXT
    assert any(problem in found for found in problems(TEXT.replace(old, new)))


def test_helpers_are_not_taken_for_tests() -> None:
    python = "def helper():\n def test_inner(): pass\nif True:\n    def test_there(): pass\nclass A: pass\n"
    found = check_safety.python_tests(python)
    assert "test_there" in found and "helper" not in found
    c = "static void a(void **state)\n{}\nstatic void b(void **state)\n{}\n        cmocka_unit_test(a),\n"
    assert check_safety.c_tests(c) == {"a"}


def test_the_script_fails_and_prints_what_is_wrong(tmp_path: Path) -> None:
    assert subprocess.run([sys.executable, SCRIPT, ROOT]).returncode == 0
    copy = tmp_path / check_safety.PAGE
    copy.parent.mkdir()
    copy.write_text(TEXT)
    done = subprocess.run([sys.executable, SCRIPT, tmp_path], capture_output=True, text=True)
    assert done.returncode == 1
    assert (
        "cancelled-release: python/api/test_cancellation.py::test_cancelled_twice: there is no such"
        in done.stderr
    )
