"""The permits of a semaphore, and the order in which a search without a board tries them."""

from __future__ import annotations

import math
from dataclasses import dataclass

from ..._clients.types import Client
from ..._compat.event_loop import jitter
from ..._holds.key import Mutex
from ..._keys import permit_key
from ..._options import LockOptions
from ..._transport.detect import effective_client
from ..._transport.relay import Relay

MAX_WITHOUT_BOARD = 8  # permits; for so few, trying each one is cheaper


@dataclass(slots=True)
class Permits:
    """The keys of one semaphore. `server_name` is `name` with the client's key prefix."""

    client: Client
    name: str
    server_name: str
    limit: int
    options: LockOptions

    def mutex(self, number: int) -> Mutex:
        """Return the permit with a number from 1 to `limit`."""
        name, server_key = permit_key(self.name, number), permit_key(self.server_name, number)
        return Mutex(self.client, name, server_key, self.options)

    def count_to_search(self) -> int:
        """Return how many permits must be found in use to conclude that all are."""
        client = effective_client(self.client)
        if isinstance(client, Relay) and client._route.is_taken_by_test(self.server_name):
            return 1  # `testing.Server.take()` has taken all permits
        return self.limit

    def random_step(self) -> int:
        """Return a step that visits every index. It is random, so that callers that collide do not stay together."""
        while math.gcd(step := jitter.randint(1, self.limit), self.limit) != 1:
            pass
        return step


@dataclass
class Cursor:
    """The index at which a semaphore object's next search starts: a permit that is likely to be free."""

    index: int | None = None

    def start(self, limit: int) -> int:
        """Return that index, or a random one for the first search."""
        return jitter.randrange(limit) if self.index is None else self.index % limit
