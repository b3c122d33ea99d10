"""A scripted server, and a lock connection to it."""

import contextlib

import pytest
import redis
from support.turns import (
    Connection,
    Peer,
    without_finalizers,
)


@pytest.fixture(autouse=True)
def _without_finalizers():
    with without_finalizers():
        yield


@pytest.fixture
def peer():
    with Peer() as peer:
        yield peer


@pytest.fixture
def connect():
    """Return a function that opens a lock connection whose replies do not time out."""
    with contextlib.ExitStack() as stack:

        def connect(**address):
            connection = Connection(stack.enter_context(redis.Redis(socket_timeout=60, **address)))
            stack.callback(connection.close)
            return connection

        yield connect


@pytest.fixture
def link(peer, connect):
    return connect(host=peer.host, port=peer.port)
