"""One timeout for an acquisition of several steps."""

from __future__ import annotations

from .._core import _skip
from .._options import WaitLimit, WaitPolicy, wait_policy

MIN_WAIT = 0.001  # seconds; no time at all would mean one attempt, with the client's whole reply timeout
MIN_REPLY_TIME = 1.0  # seconds that a reply may take even if the timeout ends sooner


class Deadline:
    """The end of a wait, by the clock of leases, which `testing.server()` advances."""

    def __init__(self, wait: WaitPolicy) -> None:
        self.wait, self._end = wait, _skip(0) + wait.timeout

    def time_left(self) -> float:
        """Return the seconds until the wait ends; zero or less for a single attempt."""
        return self._end - _skip(0)

    def rest(self) -> WaitPolicy:
        """Return the policy for the next step."""
        if self.wait.limit is not WaitLimit.TIMEOUT:
            return self.wait
        return wait_policy(True, max(self.time_left(), MIN_WAIT))

    def reply_timeout(self) -> float | None:
        """Return the seconds to wait for a reply, or None to leave that to the connection."""
        return max(self.time_left(), MIN_REPLY_TIME) if self.wait.limit is WaitLimit.TIMEOUT else None
