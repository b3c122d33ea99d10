"""The lower bound for the time of an acquire and a release, measured with a blocking loop in C.

The loop sends the same bytes as the package, except that the token never changes.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Pair:
    """The arguments of the package's two commands, SET and the script's LEAVE."""

    key: str
    script: str
    token: str = "5f0c8f5e-3c1d-8d1b-9d3b-0a8f4d2c6e71"
    channel: str = "0a1b2c3d4e5f6071"
    ttl_ms: int = 10_000

    @classmethod
    def of_product(cls, key: str) -> Pair:
        """Create a pair that uses the package's own script."""
        from aioredlock_c import _core

        return cls(f"redisson:{key}", _core._scripts()["QUEUE"][0])
