"""Tests of programs with synchronous locks: the server in memory serves them, too."""

from __future__ import annotations

import time

import pytest
import redis

import aioredlock_c.testing
from aioredlock_c import LockLostError, LockNotAcquiredError
from aioredlock_c.sync import Lock


@pytest.mark.wall_clock
def test_the_server_in_memory() -> None:
    begin = time.monotonic()
    with aioredlock_c.testing.server() as server:
        server.take("report")
        with pytest.raises(LockNotAcquiredError):
            Lock(None, "report", blocking_timeout=3600).__enter__()
        server.free("report")
        with Lock(None, "report") as lock:
            assert server.holds("report") and lock.owned() and lock.locked()
            server.pass_time_sync(3600)
            lock.ensure_held()
        assert not lock.locked()
        with pytest.raises(LockLostError), Lock(None, "report") as lock:
            server.take("report")
            server.pass_time_sync(10)
            assert not lock.is_locked()
        server.down()
        with pytest.raises(redis.ConnectionError):
            Lock(None, "other", blocking_timeout=30).acquire()
    assert time.monotonic() - begin < 5
