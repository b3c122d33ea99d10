"""The versions of the package that workers run: this checkout, and earlier releases from the git history."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.released import EXPORTS, RELEASES, ROOT, build_release

# Only the last release of each minor version, because each needs a process.
MIXED_RELEASES = tuple(
    commit
    for commit in EXPORTS
    if commit not in ("0a6efc1", "e0c0511", "32fa1bb", "db8192f", "d839bd8", "5d34042")
)
WITHOUT_RESCUE_THREAD = RELEASES[: RELEASES.index("a0b2fe4")]  # those before version 0.6


@dataclass(frozen=True)
class Version:
    """A build of the package, importable from `folder`. `commit` is empty for this checkout."""

    commit: str = ""
    folder: Path = ROOT

    def __str__(self) -> str:
        return self.commit or "this checkout"

    def has(self, export: str) -> bool:
        return not self.commit or export in EXPORTS[self.commit]

    @property
    def can_rescue(self) -> bool:
        """Whether it must keep its locks during a call that keeps the GIL."""
        return self.commit not in WITHOUT_RESCUE_THREAD


CURRENT = Version()


@contextmanager
def built_releases(commits: Iterable[str]) -> Iterator[list[Version]]:
    """Build the releases that the git history has, and print which ones were skipped."""
    with tempfile.TemporaryDirectory() as parent:
        releases = []
        for commit in commits:
            (folder := Path(parent, commit).resolve()).mkdir()
            try:
                build_release(commit, folder)
            except pytest.skip.Exception as skipped:
                print(skipped)
            else:
                releases.append(Version(commit, folder))
        yield releases
