"""Calls of a cluster client that have failed during an outage do not prevent later ones."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
import redis
from redis.cluster import ClusterNode
from support.clusters import OPTIONS, assign_slots, call
from support.servers import HOST, running_server
from support.waiting import HANG_TIMEOUT, eventually

from aioredlock_c import sync
from aioredlock_c._clients import cluster_calls
from aioredlock_c._compat.event_loop import timeout
from aioredlock_c._queries import request

pytestmark = pytest.mark.slow


@contextlib.contextmanager
def cluster_of_one_node(kind):
    with running_server(kind, *OPTIONS) as node:
        assign_slots([node])
        eventually(lambda: "state:ok" in call(node, "CLUSTER INFO"), HANG_TIMEOUT)
        yield node


def test_locks_find_a_cluster_that_returns_at_another_startup_node(any_server, monkeypatch):
    """Only a reload of the client's map leads there, and the reloads during the outage have failed."""
    monkeypatch.setattr(cluster_calls, "FIRST_REPEAT_DELAY", 10 * HANG_TIMEOUT)
    with cluster_of_one_node(any_server.kind) as old, cluster_of_one_node(any_server.kind) as new:
        new.process.kill()
        new.process.wait()
        nodes = [ClusterNode(HOST, each.port) for each in (old, new)]
        with redis.RedisCluster(startup_nodes=nodes, dynamic_startup_nodes=False) as client:
            with sync.Lock(client, "job"):
                assert call(old, "EXISTS", "job")
            old.stop()
            with pytest.raises(redis.ConnectionError):
                sync.Lock(client, "job").acquire(blocking_timeout=3)
            new.restart()
            with sync.Lock(client, "job", blocking_timeout=HANG_TIMEOUT):
                assert call(new, "EXISTS", "job")


def test_a_node_is_queried_again_after_its_hanging_calls_have_failed(any_server, monkeypatch):
    """No lock connection is open, so nothing else shows that the node is back."""
    may_fail, hanging = threading.Event(), []

    def hang_and_fail(self):
        hanging.append(self)
        may_fail.wait()
        hanging.remove(self)
        raise redis.ConnectionError

    def execute_together(self):
        together.wait()
        return execute(self)

    with cluster_of_one_node(any_server.kind) as node, redis.RedisCluster(HOST, node.port) as client:
        semaphore = sync.Semaphore(client, "permits", 50)
        with monkeypatch.context() as patch:
            patch.setattr(request.VerbatimRequest, "_execute_sync", hang_and_fail)
            patch.setattr(request, "timeout", lambda seconds: timeout(0.05))
            try:
                for _ in range(12):  # more than may hang at a time
                    with pytest.raises(redis.TimeoutError):
                        semaphore.locked()
            finally:
                may_fail.set()
        eventually(lambda: not hanging)
        # Calls that still counted as hanging would let only one further call run at a time.
        together, execute = threading.Barrier(2, timeout=HANG_TIMEOUT), request.VerbatimRequest._execute_sync
        monkeypatch.setattr(cluster_calls, "FIRST_REPEAT_DELAY", 10 * HANG_TIMEOUT)
        monkeypatch.setattr(request.VerbatimRequest, "_execute_sync", execute_together)
        with ThreadPoolExecutor(2) as callers:
            assert not any(callers.map(lambda _: semaphore.locked(), range(2)))


def test_a_node_is_queried_again_although_its_calls_hang_forever(any_server, monkeypatch):
    over = threading.Event()

    def is_free():
        with contextlib.suppress(redis.TimeoutError):
            return not semaphore.locked()

    with cluster_of_one_node(any_server.kind) as node, redis.RedisCluster(HOST, node.port) as client:
        semaphore = sync.Semaphore(client, "permits", 50)
        try:
            with monkeypatch.context() as patch:
                patch.setattr(request.VerbatimRequest, "_execute_sync", lambda self: over.wait())
                patch.setattr(request, "timeout", lambda seconds: timeout(0.05))
                assert not any(is_free() for _ in range(12))
            eventually(is_free, HANG_TIMEOUT)
            with ThreadPoolExecutor(8) as threads:  # calls may be concurrent again
                assert all(threads.map(lambda _: is_free(), range(200)))
        finally:
            over.set()


def test_a_hanging_call_is_repeated_at_doubling_intervals_until_one_succeeds(monkeypatch):
    def hang_at(seconds):
        clock.monotonic.return_value = seconds
        with contextlib.suppress(cluster_calls.ClientUnavailableError):
            hanging.enter_context(cluster_calls.limited_call(client, "reload"))
            return True

    client, clock = mock.Mock(), mock.Mock()
    monkeypatch.setattr(cluster_calls, "clock", clock)
    with contextlib.ExitStack() as hanging:
        assert list(filter(hang_at, range(1000))) == [0, 2, 6, 14, 30, 62, 126, 254, 510]
        clock.monotonic.return_value = 2000
        with cluster_calls.limited_call(client, "reload"):
            pass
        assert list(filter(hang_at, range(2000, 2010))) == [2000, 2002, 2006]
