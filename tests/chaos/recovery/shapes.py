"""The shapes of a round: how its servers are laid out and found, and how its clients are set up."""

from __future__ import annotations

import random
from dataclasses import astuple, dataclass

# For each field of a shape, the word that selects and describes each value.
WORDS = (
    {3: "three-shards", 1: "one-shard"},
    {False: "ips", True: "names"},
    {False: "refuses", True: "drops"},
    {False: "default", True: "advised"},
)
DEFAULT_SHARE = 0.4  # of the rounds that can have default clients


@dataclass(frozen=True)
class Shape:
    """What varies between the rounds of one scenario.

    Attributes:
        has_names: Each cluster node or sentinel has a host name, which lags behind its address.
        drops: The address of a stopped server drops packets instead of refusing connections.
        is_advised: The clients are set up as the manual advises for Kubernetes. This needs a network namespace.
    """

    shards: int
    has_names: bool = False
    drops: bool = False
    is_advised: bool = False

    @property
    def words(self) -> list[str]:
        return [words[value] for words, value in zip(WORDS, astuple(self), strict=True)]

    def __str__(self) -> str:
        return " ".join(self.words)


def draw_shape(shapes: list[Shape], rng: random.Random) -> Shape:
    """Choose the kind of client first, because default clients have only one shape among many."""
    is_advised = rng.random() >= DEFAULT_SHARE
    return rng.choice([each for each in shapes if each.is_advised == is_advised] or shapes)
