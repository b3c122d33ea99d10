"""Test suites such as RedBeat's disconnect a fake server and expect an error, not an endless wait."""

import pytest
import redis

from aioredlock_c.sync import Lock


def test_a_server_that_was_never_connected_raises():
    fakeredis = pytest.importorskip("fakeredis")
    pytest.importorskip("lupa")
    server = fakeredis.FakeServer()
    server.connected = False
    with pytest.raises(redis.ConnectionError):
        Lock(fakeredis.FakeRedis(server=server), "job", timeout=60).acquire()
