"""A copy of aioredlock-py's commands and timing, because that package does not run on current Python versions.

It acquires with `SET key uuid EX ex NX`, and releases and renews with scripts that compare the token. After failed
attempt i, counted from 0, it sleeps for `mean * max(0, i - 2) + uniform(low, high)`. It renews after 0.667 of `ex`.
"""

from __future__ import annotations

import asyncio
import random
import uuid
from typing import Any

RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"
RENEW = (
    "if redis.call('get', KEYS[1]) == ARGV[1] then "
    "return redis.call('expire', KEYS[1], tonumber(ARGV[2])) else return 0 end"
)


class AioredlockPy:
    """`async with` returns the lock, or None if all attempts have failed."""

    def __init__(
        self, redis: Any, key: str, ex: int = 20, low: float = 0.02, high: float = 0.1, tries: int = 10
    ):
        self._redis, self._key, self._ex = redis, f"redisson:{key}", ex
        self._low, self._high, self._tries = low, high, tries
        self._token = str(uuid.uuid4())
        self._renewal: asyncio.Task[None] | None = None

    async def __aenter__(self) -> AioredlockPy | None:
        mean = (self._low + self._high) / 2
        for i in range(self._tries):
            if await self._redis.set(self._key, self._token, nx=True, ex=self._ex):
                self._renewal = asyncio.create_task(self._renew())
                return self
            await asyncio.sleep(mean * max(0, i - 2) + random.uniform(self._low, self._high))
        return None

    async def __aexit__(self, *_: object) -> None:
        if self._renewal is not None:
            self._renewal.cancel()
            await self._script(RELEASE)(keys=(self._key,), args=(self._token,))

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(self._ex * 0.667)
            await self._script(RENEW)(keys=(self._key,), args=(self._token, self._ex))

    def _script(self, text: str) -> Any:
        """Return a script object. Like aioredlock-py, register each script only once for a client."""
        known: dict[str, Any] = self._redis.__dict__.setdefault("_benchmark_scripts", {})
        if text not in known:
            known[text] = self._redis.register_script(text)
        return known[text]
