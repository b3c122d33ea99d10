"""Overlapping attempts on free and on taken locks, which show whether a reply has answered the wrong command."""

import asyncio
import contextlib
import uuid
from types import SimpleNamespace
from unittest import mock

from aioredlock_c import Lock
from support.exclusion import assert_exclusive
from support.losing import LONG_LEASE
from support.waiting import HANG_TIMEOUT


def reconnect_at_once(monkeypatch):
    """Shorten the delays before connection attempts, for a test that breaks hundreds of connections."""
    monkeypatch.setattr("aioredlock_c._session.outage.jitter", SimpleNamespace(uniform=min))
    monkeypatch.setattr("aioredlock_c._session.outage.backoff", lambda *_: 0.001)
    monkeypatch.setattr("aioredlock_c._session.connector.MIN_ATTEMPT_INTERVAL", 0.001)


@contextlib.contextmanager
def wrong_receipts():
    """Yield a list that gets the warning about each wrong receipt, at once and from any thread."""
    warnings = []
    with mock.patch("aioredlock_c._session.receipts.log", mock.Mock(warning=warnings.append)):
        yield warnings


class Attempts:
    """Uses the locks of one client, each with a new name. A failed attempt can leave its key on the server."""

    def __init__(self, client, server):
        self._client, self._admin = client, server.admin()

    def lock(self):
        return Lock(self._client, uuid.uuid4().hex, timeout=LONG_LEASE, thread_local=False)

    def take(self, lock):
        self._admin.set(lock.name, "another holder")

    async def free(self):
        lock = self.lock()
        if is_granted := await lock.acquire(blocking=False):
            assert_exclusive(self._admin.exists(lock.name), "a lock is held without its key")
            await lock.release()
        return is_granted

    async def taken(self, wait=None):
        self.take(lock := self.lock())
        assert_exclusive(not await lock.acquire(blocking=wait is not None, blocking_timeout=wait))

    async def burst(self):
        """Return the results or errors of several attempts. Any shift of replies among them grants a taken lock."""
        calls = self.free, self.free, self.taken, self.taken, self.taken, self.free
        return await asyncio.gather(*(call() for call in calls), return_exceptions=True)

    async def assert_client_works(self):
        assert await asyncio.wait_for(self.burst(), HANG_TIMEOUT) == [True, True, None, None, None, True]
