"""A synchronous lock is lost while the process cannot start a thread for `on_lost`."""

import queue
import threading

import pytest
import redis
from support.waiting import HANG_TIMEOUT, eventually

from aioredlock_c import LockLostError
from aioredlock_c._io_thread.call import call
from aioredlock_c._io_thread.thread import io_thread
from aioredlock_c.sync import Lock, RLock

pytestmark = pytest.mark.portable

RETRY_DELAY = 0.01  # seconds


class ThreadLimit:
    """Refuses to start the threads of callbacks while `is_reached`."""

    def __init__(self, monkeypatch):
        self.is_reached, self.refusals, self.started = True, 0, 0
        start = threading.Thread.start

        def limited(thread):
            if thread.name == "on_lost":
                if self.is_reached:
                    self.refusals += 1
                    raise RuntimeError("can't start new thread")
                self.started += 1
            start(thread)

        monkeypatch.setattr(threading.Thread, "start", limited)
        monkeypatch.setattr("aioredlock_c._holds.on_lost.THREAD_RETRY_DELAY", RETRY_DELAY, raising=False)


async def due_retries():
    later = io_thread().loop.create_future()
    io_thread().loop.call_later(2 * RETRY_DELAY, later.set_result, None)
    await later


@pytest.mark.parametrize("kind", [Lock, RLock])
@pytest.mark.parametrize("is_released", [False, True], ids=["kept", "released"])
def test_the_callback_waits_for_a_thread_until_the_release(any_server, key, monkeypatch, kind, is_released):
    limit, reasons = ThreadLimit(monkeypatch), queue.Queue()
    with redis.Redis.from_url(any_server.url) as client:
        lock = kind(client, key, lease=1, on_lost=lambda _, error: reasons.put(error.reason))
        with pytest.raises(LockLostError), lock as held:
            client.delete(key)
            eventually(lambda: limit.refusals >= 3)
            with pytest.raises(LockLostError) as caught:
                held.ensure_held()
            if not is_released:
                limit.is_reached = False
                assert reasons.get(timeout=HANG_TIMEOUT) == caught.value.reason
        limit.is_reached = False
        call(due_retries)
    assert limit.started == (0 if is_released else 1)
