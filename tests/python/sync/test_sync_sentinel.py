"""`aioredlock_c.sync.Lock` on a master that sentinels name."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest
from redis.sentinel import Sentinel
from support.sentinels import NAME, PATIENCE, Watched, watched_master
from support.servers import found_binaries
from support.waiting import eventually

from aioredlock_c.sync import Lock


@pytest.fixture(scope="module")
def watched() -> Iterator[Watched]:
    with watched_master(next(iter(found_binaries()))) as found:
        eventually(found.is_settled, PATIENCE, "the servers do not settle")
        yield found


@pytest.mark.wall_clock
def test_a_held_lock_moves_in_a_failover(watched: Watched) -> None:
    client = Sentinel(watched.addresses, socket_timeout=1).master_for(NAME)
    with Lock(client, "moves") as lock:
        former = watched.master()
        eventually(lambda: all(each.admin().exists("moves") for each in watched.replicas()))
        watched.failover()
        eventually(lambda: watched.master() is not former, PATIENCE)
        begin = time.monotonic()
        # A renewal there: the lease that was copied has less than its whole length left.
        eventually(lambda: watched.master().admin().pttl("moves") > 9_900, PATIENCE)
        assert time.monotonic() - begin < 3
        lock.ensure_held()
        assert lock.owned()
    assert not watched.master().admin().exists("moves")
    with Lock(client, "moves"):
        pass


def test_a_client_of_replicas_is_refused(watched: Watched) -> None:
    with pytest.raises(TypeError, match="replicas"):
        Lock(Sentinel(watched.addresses).slave_for(NAME), "x")
