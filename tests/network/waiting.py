"""Wait for a condition that is expensive to check, such as one that reads the clients' logs."""

import time
from collections.abc import Callable, Collection

POLL_INTERVAL = 0.2  # seconds; `support.waiting.eventually` polls so often that it would occupy a core
EVENT_TIMEOUT = 90  # seconds; allows for TCP's retransmission backoff and for repeated Sentinel elections


def wait_until_empty(remaining: Callable[[], Collection[str]], goal: str) -> None:
    """Wait until `remaining()` returns no items. After the timeout, fail and list them."""
    deadline = time.monotonic() + EVENT_TIMEOUT
    while items := remaining():
        assert time.monotonic() < deadline, f"timed out waiting until {goal}: {', '.join(sorted(items))}"
        time.sleep(POLL_INTERVAL)


def wait_until(condition: Callable[[], object], goal: str) -> None:
    """Wait until `condition()` is true, or fail after the timeout."""
    deadline = time.monotonic() + EVENT_TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {goal}"
        time.sleep(POLL_INTERVAL)
