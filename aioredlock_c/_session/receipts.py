"""Find out whether a connection can have receipts, which show that each reply belongs to its command (rule 12).

A receipt is the echo of a `PING #number` that is sent directly before a command. src/resp sends and checks them.
"""

from __future__ import annotations

from collections.abc import Sequence

from .._log import log
from .._transport.resp import Link, Reply, pipeline, strings_in

SAMPLE_RECEIPT = b"#0000000000000000"
# The share of the reply timeout for which the sample may follow the other replies to the same write. Waiting for the
# whole timeout would use up the time to connect, if a proxy never answers PING.
SAMPLE_TIMEOUT_SHARE = 0.1


def warn_of_wrong_receipt() -> None:
    """Log that replies were out of order."""
    log.warning(
        "a reply on the lock connection did not belong to its command, so the connection is replaced. "
        "Look for a signal handler that raises, or a faulty proxy. Otherwise, please report this as a bug"
    )


class ReceiptTrial:
    """Adds a sample receipt to the probes of one connection attempt.

    Attributes:
        has_passed: Whether the latest probe got its echo.
    """

    def __init__(self) -> None:
        self.has_passed = False
        self._may_ping = True

    async def send(
        self, link: Link, commands: Sequence[Sequence[object]], seconds: float
    ) -> list[Reply | Exception]:
        """Like `pipeline`. If the sample makes the connection unusable, the last result is a ConnectionError.

        The sample comes last, because a subscription can change the reply to PING.
        """
        if not self._may_ping:
            return await pipeline(link, commands, seconds)
        *replies, echo = await pipeline(
            link, [*commands, ("PING", SAMPLE_RECEIPT)], seconds, last_seconds=seconds * SAMPLE_TIMEOUT_SHARE
        )
        self.has_passed = strings_in([echo]) == [SAMPLE_RECEIPT]
        if self.has_passed or isinstance(replies[-1], Exception):
            return replies
        if isinstance(echo, Exception) or {SAMPLE_RECEIPT, b"PONG"}.intersection(strings_in(replies)):
            log.info(
                "the reply to PING was missing or out of turn, so the next lock connection has no receipts"
            )
            self._may_ping = False
        elif isinstance(echo, list) and b"pong" not in map(bytes.lower, strings_in(echo)):
            warn_of_wrong_receipt()  # this is the reply to an earlier command
        else:  # PING is refused, or does not return its argument alone
            return replies
        return [*replies[:-1], ConnectionAbortedError("the reply to PING is missing")]
