"""Let the garbage collector close forgotten tasks at one point of a run, and at another point in the next run.

This changes the collector's settings for good, so it is only for a child process.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
from collections import Counter
from collections.abc import Collection
from typing import NamedTuple

MAX_VISITS = 100  # of one instruction in one run; a polling loop would otherwise have no last point
# These functions of asyncio reorder the loop's heap of timers, which does not tolerate any finalizer that sets a timer.
EXCLUDED_FUNCTIONS = "_run_once", "__lt__"


class Point(NamedTuple):
    """An instruction, and the number of the visit to it. A point in C code belongs to the calling instruction."""

    file: str
    function: str
    line: int
    offset: int
    visit: int


class Points:
    """In each `with` block, collects `garbage` at the first point that no earlier block has used.

    The timing of replies changes the path of a run, so a list of points that was made in advance would not do.

    Args:
        stride: About one of so many points is used.
        seed: Selects those points.
        functions: If any are named, only their points are used.
    """

    def __init__(self, stride: int, seed: int, functions: Collection[str]) -> None:
        self.garbage: list[asyncio.Task[None]] = []  # the only references to the forgotten tasks
        self.used: set[Point] = set()
        self.current: Point | None = None  # of the latest block; None if it has found no new point
        self._stride, self._seed, self._functions = stride, seed, functions
        self._visits: Counter[tuple[object, ...]] = Counter()
        gc.set_threshold(0)

    def __enter__(self) -> None:
        self.current = None
        self._visits.clear()
        self._start()

    def __exit__(self, *_: object) -> None:
        self._stop()

    def _visit(self, frame) -> None:
        function = frame.f_code.co_name
        if function in EXCLUDED_FUNCTIONS or (self._functions and function not in self._functions):
            return
        line, offset = frame.f_lineno or 0, frame.f_lasti
        instruction = frame.f_code.co_filename, function, line, offset
        visit = self._visits[instruction] = self._visits.get(instruction, 0) + 1
        # Unlike the hash of a string, that of numbers is the same in every process.
        is_selected = visit <= MAX_VISITS and hash((self._seed, line, offset, visit)) % self._stride == 0
        if is_selected and (*instruction, visit) not in self.used:
            self._stop()
            self.current = Point(*instruction, visit)
            self.used.add(self.current)
            print(self.current, flush=True)  # first, because the process may crash
            self.collect()


class Allocations(Points):
    """Before Python 3.12, the collector can run in each allocation of a container, also inside the extension.

    Negative thresholds make every allocation start a full collection. That also empties the free lists, whose objects
    would bypass the collector. Such collections are only fast enough if all objects are frozen, so a forgotten task is
    not part of a cycle here. It loses its last reference during the collection.
    """

    class Forever(asyncio.Future):
        """A future that does not refer to the task that awaits it."""

        def add_done_callback(self, callback, *, context=None) -> None:
            pass

    def collect(self) -> None:
        self.garbage.clear()

    def _start(self) -> None:
        self._kept, self._thread = [], threading.get_ident()
        gc.freeze()
        gc.collect()  # CPython skips full collections if many objects have survived the previous one
        gc.callbacks[:] = [self._on_collection]
        gc.set_threshold(-1, -1, -1)

    def _stop(self) -> None:
        gc.set_threshold(0)
        gc.callbacks.clear()

    def _on_collection(self, phase: str, details: dict[str, int]) -> None:
        self._kept.append(details)  # or the next dict would come from the free list
        if phase == "start":
            gc.freeze()
            if threading.get_ident() == self._thread:
                self._visit(sys._getframe(1))


class Calls(Points):
    """From Python 3.12 on, the collector runs between instructions: when a function begins, or a call of C returns."""

    Forever = asyncio.Future

    def collect(self) -> None:
        self.garbage.clear()
        gc.collect()

    def _start(self) -> None:
        sys.setprofile(self._on_event)

    def _stop(self) -> None:
        sys.setprofile(None)

    def _on_event(self, frame, event: str, _: object) -> None:
        if event in ("call", "c_return"):
            self._visit(frame)


CollectionPoints = Calls if sys.version_info >= (3, 12) else Allocations
