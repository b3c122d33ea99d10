"""Choose the kind of server and the shape of each round from its seed."""

from __future__ import annotations

import random
from collections.abc import Collection
from dataclasses import dataclass

from chaos.recovery.scenarios import SCENARIOS
from chaos.recovery.shapes import Shape, draw_shape


@dataclass(frozen=True)
class Plan:
    """Everything that is needed to repeat a round."""

    name: str
    kind: str
    shape: Shape
    seed: int

    def __str__(self) -> str:
        return f"{self.name} on {self.kind} ({self.shape}), seed {self.seed}"

    @property
    def command(self) -> str:
        return f'make recovery SEED={self.seed} ARGS="--only {self.name} --server {self.kind} --shape {self.shape}"'


def draw_plan(name: str, seed: int, kinds: list[str], words: Collection[str] = ()) -> Plan | None:
    """Return a round whose shape has all these words, or None if the scenario has no such shape on these servers."""
    first = (seed + list(SCENARIOS).index(name)) % len(kinds)
    for kind in kinds[first:] + kinds[:first]:
        if shapes := [each for each in SCENARIOS[name].shapes(kind) if set(words) <= set(each.words)]:
            return Plan(name, kind, draw_shape(shapes, random.Random(f"shape {name} {seed}")), seed)
    return None
