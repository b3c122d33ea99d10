"""A pytest plugin for sanitizer runs: it runs a part of the tests (`--share=I/N`), and then checks for leaked objects.

The leak sanitizer cannot detect a leaked reference, because the garbage collector's lists still point to the object.
"""

from __future__ import annotations

import gc
from collections import Counter

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--share", default="0/1", help="I/N: run every N-th test, starting at index I")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    first, step = config.getoption("--share").split("/")
    items[:] = items[int(first) :: int(step)]


def living() -> Counter[str]:
    """Count the live objects of each type of the extension."""
    gc.collect()
    types = (type(thing) for thing in gc.get_objects())
    return Counter(kind.__name__ for kind in types if kind.__module__ == "aioredlock_c._core")


def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    if exitstatus != pytest.ExitCode.OK:
        print("\nLeaked objects were not counted: the traceback of a failed test keeps its objects alive.")
        return
    left = living()
    if left:
        print(f"\nleft when all tests were done: {dict(left)}")
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
