"""Check that every fault in tests/FAULTS.md names a test, and that every named test exists.

A test is named as path::name, with the path relative to tests/. It is a pytest function or a cmocka test.

    python tools/check_safety.py [ROOT]

Prints one line per problem, and exits with status 1 if there are any.
"""

from __future__ import annotations

import ast
import functools
import re
import sys
from collections.abc import Iterator
from pathlib import Path

PAGE = "tests/FAULTS.md"


def entries(text: str) -> dict[str, list[str]]:
    """Return the tests that each fault's entry names."""
    _, *parts = re.split(r"^### `([^`]+)`$", text, flags=re.MULTILINE)
    return {
        name: re.findall(r"`([^`\s]+::[^`\s]*)`", entry)
        for name, entry in zip(*[iter(parts)] * 2, strict=True)
    }


def python_tests(source: str) -> set[str]:
    """Return the names of the test functions, including those defined under an `if`."""
    names = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_"):
            names.add(node.name)
    return names


def c_tests(source: str) -> set[str]:
    """Return the names of the functions that have cmocka's signature and are registered as tests."""
    defined = set(re.findall(r"^static void (\w+)\(void \*\*state\)", source, flags=re.MULTILINE))
    return defined & set(re.findall(r"\b(?:cmocka_unit_test\w*|TEST)\((\w+)", source))


@functools.cache
def tests_of(file: Path) -> set[str]:
    return (python_tests if file.suffix == ".py" else c_tests)(file.read_text())


def missing(test: str, root: Path) -> str:
    """Return why the test cannot be found, or an empty string if it exists."""
    path, _, name = test.partition("::")
    file = root / "tests" / path
    if not re.fullmatch(r"[\w/]+/test_\w+\.(py|c)", path) or not file.is_file():
        return "there is no such file"
    return "" if name in tests_of(file) else "there is no such test in that file"


def problems(text: str, root: Path) -> Iterator[str]:
    """Yield the page's problems. `root` is the directory that contains `tests`."""
    for name, tests in entries(text).items():
        if not tests:
            yield f"{name}: no test is named"
        for test in tests:
            if reason := missing(test, root):
                yield f"{name}: {test}: {reason}"


def main() -> int:
    root = Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).resolve().parents[1]
    found = list(problems((root / PAGE).read_text(), root))
    for problem in found:
        print(f"{PAGE}: {problem}", file=sys.stderr)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
