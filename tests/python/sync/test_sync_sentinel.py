"""`aioredlock_c.sync.Lock` with a Sentinel client."""

from __future__ import annotations

import gc
import time
from collections.abc import Iterator

import pytest
from redis.exceptions import ResponseError
from redis.sentinel import Sentinel
from support.exclusion import assert_exclusive
from support.protected import await_replicas, end_grace_period
from support.sentinels import NAME, PATIENCE, Watched, watched_master
from support.servers import found_binaries
from support.waiting import eventually

from aioredlock_c.sync import Lock, protect_locks


@pytest.fixture(scope="module")
def watched() -> Iterator[Watched]:
    with watched_master(next(iter(found_binaries()))) as found:
        eventually(found.is_settled, PATIENCE, "the servers do not settle")
        yield found
        gc.collect()  # a client that outlives the sentinels would log warnings in later tests


@pytest.mark.slow
@pytest.mark.wall_clock
def test_a_held_lock_moves_in_a_failover(watched: Watched) -> None:
    client = Sentinel(watched.addresses, socket_timeout=1).master_for(NAME)
    with Lock(client, "moves") as lock:
        former = watched.master()
        eventually(lambda: all(each.admin().exists("moves") for each in watched.replicas()))
        watched.failover()
        eventually(lambda: watched.master() is not former, PATIENCE)
        begin = time.monotonic()
        # Only a renewal on the new primary restores the whole TTL.
        eventually(lambda: watched.master().admin().pttl("moves") > 9_900, PATIENCE)
        assert time.monotonic() - begin < 3
        lock.ensure_held()
        assert lock.owned()
    assert not watched.master().admin().exists("moves")
    with Lock(client, "moves"):
        pass


def test_a_client_of_replicas_is_refused(watched: Watched) -> None:
    with pytest.raises(TypeError, match="must be a client of the primary"):
        Lock(Sentinel(watched.addresses).slave_for(NAME), "x")


@pytest.mark.wall_clock
def test_a_protected_lock_moves_and_others_wait_for_the_grace_period(watched: Watched) -> None:
    eventually(watched.is_settled, PATIENCE)
    former = watched.master()
    await_replicas(former, 2)  # each one that attaches begins a term
    end_grace_period(former)
    client = Sentinel(watched.addresses).master_for(NAME)
    protect_locks(client, replicas=1, grace=600)
    with Lock(client, "protected", timeout=600) as lock:
        await_replicas(former, 2)
        term = former.admin().get("arl-term:v2")
        watched.failover()
        eventually(lambda: watched.master().admin().get("arl-term:v2") != term, PATIENCE)
        lock.extend(1)
        with pytest.raises(ResponseError, match="grace period"):
            assert_exclusive(not Lock(client, "another").acquire(blocking=False))
