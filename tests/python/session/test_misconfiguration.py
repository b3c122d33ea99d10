"""The warnings about a use of `protect_locks` that does not fit the server or other processes."""

import asyncio
import logging
import threading

import pytest
import redis.asyncio
from support.protected import end_grace_period, replicated
from support.servers import running_server

from aioredlock_c import Lock, aclose, protect_locks, sync

UNPROTECTED = "locks are not protected"
SLOW_REPLICAS = "locks are neither granted nor renewed"  # on a busy machine, a replica may miss a WAIT


@pytest.fixture
def server(server_kind):
    with running_server(server_kind) as running:
        yield running


@pytest.fixture
def warnings_of(caplog):
    """Use a new client's lock over two connections, and return its warnings."""

    async def lock_twice(server, protection, options):
        async with redis.asyncio.Redis(port=server.port, **options) as client:
            if protection is not None:
                protect_locks(client, **protection)
            for _ in range(2):
                async with Lock(client, "job"):
                    pass
                await aclose(client)

    def use(server, protection=None, **options):
        caplog.clear()
        asyncio.run(lock_twice(server, protection, options))
        # The I/O thread may still log about a server of an earlier test.
        records = [each for each in caplog.records if each.thread == threading.get_ident()]
        records = [each for each in records if each.levelno >= logging.WARNING]
        return [each.getMessage() for each in records if SLOW_REPLICAS not in each.getMessage()]

    return use


def test_an_unprotected_client_among_protected_ones(server, warnings_of):
    assert warnings_of(server) == []
    end_grace_period(server)
    assert warnings_of(server, {"replicas": 0}) == []
    (warning,) = warnings_of(server)
    assert UNPROTECTED in warning
    assert warnings_of(server, db=1) == []


def test_the_term_of_version_0_3_counts_but_other_data_does_not(server, warnings_of):
    server.admin().set("arl-term", "data")
    server.admin().rpush("arl-term:v2", "data")
    assert warnings_of(server) == []
    server.admin().set("arl-term", f"{'a' * 40} 1700000000000")
    (warning,) = warnings_of(server)
    assert UNPROTECTED in warning


def test_a_user_who_may_not_read_the_term_loses_nothing(server, warnings_of):
    admin = server.admin()
    admin.execute_command(*"ACL SETUSER narrow on >secret +@all &* ~job*".split())
    end_grace_period(server)
    assert warnings_of(server, username="narrow", password="secret") == []
    assert admin.acl_log() == []
    with redis.Redis(port=server.port, username="narrow", password="secret") as client:
        with sync.Lock(client, "job"):
            assert admin.pubsub_channels("arl:" + "?" * 16)  # it uses the queue


def test_a_user_without_the_queue_is_warned_too(server, warnings_of):
    server.admin().execute_command(*"ACL SETUSER default -rpush".split())
    end_grace_period(server)
    (warning,) = warnings_of(server)
    assert UNPROTECTED in warning


def test_values_that_differ_from_the_previous_client(server, warnings_of):
    end_grace_period(server)
    assert warnings_of(server, {"replicas": 0}) == []
    assert warnings_of(server, {"replicas": 0, "grace": 10}) == []
    (warning,) = warnings_of(server, {"replicas": 0, "grace": 20})
    assert "grace=20.0 here" in warning and "grace=10.0" in warning
    assert warnings_of(server, {"replicas": 0, "grace": 20}) == []


@pytest.mark.slow
def test_too_few_replicas_for_the_connected_servers(any_server, warnings_of):
    with replicated(any_server.kind) as (primary, _):
        assert warnings_of(primary, {"replicas": 1}) == []
        differs, too_low = warnings_of(primary, {"replicas": 0})
        assert "replicas=1" in differs
        assert "2 connected servers" in too_low and "Use replicas=1" in too_low
