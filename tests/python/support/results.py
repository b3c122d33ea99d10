"""A pytest plugin that decides which failures may be rerun, and records results for tools/run_tests.py."""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Generator
from pathlib import Path
from typing import IO
from warnings import WarningMessage

import pytest

from support.exclusion import LOG_VARIABLE

VIOLATIONS = pytest.StashKey[IO[str]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--results", type=Path, help="append each result to this file, as a line of JSON")
    parser.addoption("--only", action="append", help="of the collected tests, run only this node ID")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "wall_clock: can fail because the machine is busy; may be rerun once")
    config.addinivalue_line("markers", "mutual_exclusion: checks that holders never overlap; never rerun")
    log = config.stash[VIOLATIONS] = tempfile.NamedTemporaryFile("r", prefix="arl-violations-")
    config.add_cleanup(log.close)
    os.environ[LOG_VARIABLE] = log.name
    # pytest-xdist forwards the reports of its workers to the main process.
    if config.option.results and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config.option.results))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.only:
        items[:] = [item for item in items if item.nodeid in config.option.only]


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("mutual_exclusion") and item.get_closest_marker("wall_clock"):
        pytest.fail("A mutual_exclusion test is never rerun: remove its wall_clock marker.", pytrace=False)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    violations = item.config.stash[VIOLATIONS].read()
    if violations:
        report.sections.append(("Mutual exclusion was violated", violations))
        if not report.failed:
            report.outcome, report.longrepr = "failed", "assert_exclusive() failed, and its error was caught"
    final = violations or item.get_closest_marker("mutual_exclusion")
    report.may_rerun = bool(item.get_closest_marker("wall_clock") and not final)
    return report


class Recorder:
    """Write each event at once, so that the results survive a crash of pytest."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def _write(self, event: str, test: str = "") -> None:
        with self._path.open("a") as file:
            print(json.dumps([event, test]), file=file)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._write(report.outcome, report.nodeid)
            self._write("final", report.nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "call" or not report.passed:
            self._write(report.outcome, report.nodeid)
        # The report about a crashed worker has no such attribute.
        if report.failed and not getattr(report, "may_rerun", False):
            self._write("final", report.nodeid)

    def pytest_warning_recorded(self, warning_message: WarningMessage, nodeid: str) -> None:
        self._write("warned", nodeid or warning_message.filename)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if not session.shouldfail and not session.shouldstop:
            self._write("completed")
