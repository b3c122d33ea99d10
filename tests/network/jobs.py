"""What a test tells a client process to do."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from contract.subjects import Subject

SERVER_PORT = 6379
SENTINEL_PORT = 26379
SERVICE = "locks"  # the name that the sentinels monitor
GRACE = 3  # seconds without grants after a failover, for protect_locks()


@dataclass(frozen=True)
class Route:
    """How a client connects.

    Attributes:
        addresses: The address of the server, or those of the sentinels.
        protected: Call `protect_locks()`. Only with sentinels.
        retries: Keep the default retries of `Redis()`, which `from_url()` lacks. Only without sentinels.
        timeout: The client's reply and connect timeouts in seconds, or None for its defaults.
    """

    addresses: Sequence[str]
    sentinel: bool = False
    protected: bool = False
    retries: bool = False
    timeout: float | None = None


@dataclass(frozen=True)
class Job:
    """A task or thread that acquires one lock again and again.

    Attributes:
        lease: The lock's TTL in seconds.
        renewed: If false, the lock is a `Lock` with `timeout=lease`.
        fenced: Request a fencing token in each block.
        wait_timeouts: Each attempt picks its `blocking_timeout` from these. Zero is a non-blocking acquire.
        hold_times: Each attempt picks the length of its block from these. A block ends early if the lease is lost
            or the client is told to finish.
    """

    subject: Subject
    name: str
    lease: float
    renewed: bool = True
    fenced: bool = False
    wait_timeouts: Sequence[float | None] = (None,)
    hold_times: Sequence[float] = (float("inf"),)

    @property
    def keys(self) -> list[str]:
        return self.subject.names(self.name)

    def __str__(self) -> str:
        return f"{self.subject} on {self.name}"
