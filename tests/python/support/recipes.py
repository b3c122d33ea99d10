"""Run the files of the manual's examples in processes of their own."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from support import pages
from support.programs import environment

RECIPES = "recipes"  # the subfolder for the files of the manual


class Program:
    """A Python process that can import the recipes. Its stdout and stderr go to one file."""

    def __init__(self, arguments: tuple[str, ...], folder: Path, number: int, url: str) -> None:
        self._log = folder / f"{number}.log"
        paths = os.pathsep.join([str(folder), str(folder / RECIPES), environment()["PYTHONPATH"]])
        with self._log.open("w") as output:
            self.process = subprocess.Popen(
                [sys.executable, *arguments],
                env=environment(REDIS_URL=url, PYTHONPATH=paths),
                cwd=folder,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
            )

    @property
    def output(self) -> str:
        return self._log.read_text()

    @property
    def lines(self) -> list[str]:
        return self.output.splitlines()

    def wait(self) -> int:
        """Close its stdin, and return its exit status."""
        assert self.process.stdin is not None
        self.process.stdin.close()
        return self.process.wait(90)


class Programs:
    """Starts programs in `folder`, for the server at `url`, and kills the remaining ones on `close()`."""

    def __init__(self, folder: Path, url: str) -> None:
        self._folder = folder
        self._started: list[Program] = []
        self.use_server(url)

    def use_server(self, url: str) -> None:
        """Write the URL into the recipes. A test's own programs find it in REDIS_URL."""
        self._url = url
        pages.write_files(self._folder / RECIPES, url)

    def source_of(self, name: str) -> str:
        return (self._folder / RECIPES / name).read_text(encoding="utf-8")

    def python(self, *arguments: str) -> Program:
        self._started.append(Program(arguments, self._folder, len(self._started), self._url))
        return self._started[-1]

    def recipe(self, name: str, *arguments: str) -> Program:
        return self.python("-W", "error", str(self._folder / RECIPES / name), *arguments)

    def script(self, source: str, *arguments: str) -> Program:
        return self.python("-W", "error", "-c", source, *arguments)

    def close(self) -> None:
        for program in self._started:
            program.process.kill()
            program.wait()
