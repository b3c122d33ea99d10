"""The list of intended differences from redis-py's lock.

test_state_machine.py accepts no others. test_differences.py demonstrates each, and compares the manual with it.
"""

import enum


class Difference(enum.Enum):
    RENEWED = "A lock without a timeout is renewed"
    RENEWED_NOTICES_LATER = "A renewed lock notices outside changes at its next renewal"
    NEVER_SHORTENS = "extend() and reacquire() never shorten the TTL"
    LOSS_IS_FINAL = "A loss is final"
    QUEUED = "Waiters are queued"
    OUTAGES = "A wait continues through an outage"
    RELEASE_ONCE = "A failed release() cannot be repeated"
    SELECT = "The lock ignores select()"
    WATCH = "A transaction that watches the key can be aborted"
    SELF_DEADLOCK = "A self-deadlock raises RuntimeError"
    VALIDATION = "Invalid values are rejected at once"
    TOKEN = "The token is a UUID of version 8"
    FAILING_OVERRIDE = "A renewed lock is released even if an overridden do_release() raises (synchronous)"
    SUBCLASSES = "Exceptions are more specific"
    BLOCK_ERROR_WINS = "An exception from the block takes precedence"
    HOLD_KEEPS_KEY = "A held lock keeps its key and client"
    TEXT_NAME = "The name is text where possible (asyncio)"
    SHARED_OBJECT = "A former holder cannot release its successor's lock"
