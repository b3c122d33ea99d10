"""Find out which process a token belongs to, when it was created, and whether that process is still connected."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass
from typing import NamedTuple

from .. import _keys
from ..owner import owner_in
from .database import Database
from .node import expect

TOKEN = re.compile(
    rb"[0-9a-f]{8}-[0-9a-f]{4}-[48][0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}(:[^:]*:\d+(:\S+)?)?"
)

# Hex digits 7 to 12 of our tokens are a timestamp (src/python/system.c). All four are in seconds.
STAMP_UNIT = 16
STAMP_PERIOD = STAMP_UNIT << 24
MAX_CLOCK_LEAD = 2 * 3600
# Early builds of 0.1 have random digits there, 1% of which pass this limit.
MAX_PLAUSIBLE_AGE = 30 * 24 * 3600


class Waiter(NamedTuple):
    """A process in a lock's queue, as a named tuple in `Held.waiters`.

    Attributes:
        owner: Its host name, process ID and label, as far as they are known, or else its token. `None` if the server
            has neither, as for a process that polls for a permit.
        age_seconds: The seconds since it requested the lock, accurate to 16 s, or `None` if unknown.
        disconnected: `True` if the process is known to have lost its connection. The queue will skip it.
    """

    owner: str | None
    age_seconds: int | None
    disconnected: bool


def owner_of(token: bytes, channel: bytes | None) -> str:
    """Return host, process ID and label as far as a token and its process's channel show them; else the token."""
    if channel is not None and b":" not in token:
        return channel.decode(errors="replace").split(":", 2)[2]
    return owner_in(token) or ""


@dataclass
class Processes:
    """The processes that are connected to a server, and its clock. The methods take a value that matches TOKEN."""

    channels: dict[bytes, bytes] | None  # "arl:TAG:HOST:PID" by its prefix; None if they cannot be listed
    now: int  # Unix time

    @classmethod
    async def read(cls, database: Database) -> Processes:
        """Ask the server. Whatever it does not report stays unknown."""
        listed = await database.seed.attempt("PUBSUB", "CHANNELS", _keys.OWNER_CHANNEL_PATTERN)
        clock = await database.seed.attempt("TIME")
        now = int(expect(clock[0], bytes) if isinstance(clock, list) else time.time())
        if not isinstance(listed, list):
            return cls(None, now)
        channels = [expect(each, bytes) for each in listed]
        return cls({channel[: len(_keys.owner_channel_prefix(0))]: channel for channel in channels}, now)

    def channel_of(self, token: bytes) -> bytes | None:
        """Return the channel that names the token's process, while that is connected."""
        return (self.channels or {}).get(_keys.owner_channel_prefix(int(token[:6], 16)).encode())

    def age_of(self, token: bytes) -> int:
        """Return the age in seconds, which is negative if the process's clock is ahead."""
        elapsed = (self.now // STAMP_UNIT - int(token[6:8] + token[9:13], 16)) * STAMP_UNIT
        return (elapsed + STAMP_PERIOD // 2) % STAMP_PERIOD - STAMP_PERIOD // 2

    def has_timestamp(self, token: bytes) -> bool:
        """Return whether the token is from a release that writes a timestamp, and with it the tag of its process."""
        return (
            self.channel_of(token) is not None or -MAX_CLOCK_LEAD <= self.age_of(token) <= MAX_PLAUSIBLE_AGE
        )

    def lacks_channel(self, token: bytes) -> bool:
        """Return whether the channels are known, and that of the token's process is not among them."""
        return self.channels is not None and self.channel_of(token) is None and self.has_timestamp(token)
