"""The block of a small synchronous semaphore, which begins on the calling thread."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from support.exclusion import assert_exclusive
from support.proxied import proxy_before
from support.waiting import eventually

from aioredlock_c import stats
from aioredlock_c._io_thread.call import Call
from aioredlock_c.sync import Semaphore


def use(semaphore):
    with semaphore as permit:
        return permit.name


def test_a_free_permit_needs_no_call_of_the_io_thread(any_server, key, monkeypatch):
    semaphore, calls = Semaphore(redis.Redis(port=any_server.port), key, 4), []
    use(semaphore)
    run = Call.run
    monkeypatch.setattr(Call, "run", lambda *args: calls.append(args) or run(*args))

    def has_made_no_call():
        calls.clear()
        use(semaphore)
        return not calls

    eventually(has_made_no_call)  # a slow reply is left to the I/O thread


def test_a_refused_permit_is_tried_once(any_server, key):
    client = redis.Redis(port=any_server.port)
    use(Semaphore(client, key, 4))
    client.set(f"{key}:permit-1", "somebody", ex=60)
    before = stats(client)
    assert use(Semaphore(client, key, 4)) == f"{key}:permit-2"
    assert [stats(client)[name] - before[name] for name in ("tries", "given_up", "acquired")] == [2, 1, 1]
    client.delete(f"{key}:permit-1")


def test_a_slow_attempt_continues_on_the_io_thread(any_server, key, monkeypatch):
    with proxy_before(any_server) as proxy, ThreadPoolExecutor(1) as pool:
        client, has_moved = redis.Redis(port=proxy.port), threading.Event()
        semaphore = Semaphore(client, key, 4)
        use(semaphore)
        run = Call.run
        monkeypatch.setattr(Call, "run", lambda *args: has_moved.set() or run(*args))
        proxy.hold_replies = True
        block = pool.submit(use, semaphore)
        try:
            eventually(has_moved.is_set)
        finally:
            proxy.hold_replies = False
        assert block.result(60) == f"{key}:permit-1"
        assert stats(client)["tries"] == 2


@pytest.mark.slow
@pytest.mark.mutual_exclusion
def test_blocks_end_their_own_permits_while_others_index_the_table(any_server, key):
    client, inside = redis.Redis(port=any_server.port), set()
    semaphore = Semaphore(client, key, 8)

    def work(number):
        for _ in range(100):
            if number % 4 == 0:  # acquire() and release() index the recent blocks
                semaphore.acquire()
                semaphore.release()
                continue
            with semaphore as permit:
                assert_exclusive(permit.name not in inside)
                inside.add(permit.name)
                client.ping()
                assert_exclusive(permit.is_locked())
                inside.remove(permit.name)
            assert not permit.is_locked()

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(8)))
    assert stats(client)["held_now"] == 0
