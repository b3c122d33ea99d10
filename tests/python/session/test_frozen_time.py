"""Renewals, timeouts and reconnects follow real time while an application's test fakes the clock, and afterwards."""

import importlib.util

import pytest
from session.fresh_process import run_fresh

FREEZES = {
    "epoch": ("freezegun", "freeze_time('1970-01-01')"),  # time.monotonic() jumps back
    "future": ("freezegun", "freeze_time('2100-01-01')"),
    "time-machine": ("time_machine", "travel(10**9, tick=False)"),
}


@pytest.fixture(params=FREEZES)
def freeze(request):
    module, call = FREEZES[request.param]
    if importlib.util.find_spec(module) is None:
        pytest.skip(f"{module} is not installed")
    return f"""
import warnings
warnings.simplefilter("ignore", DeprecationWarning)  # of these libraries
import {module}
freeze = lambda: {module}.{call}
"""


@pytest.mark.slow
@pytest.mark.wall_clock
def test_synchronous_locks(any_server, key, freeze):
    source = """
def check():
    with Lock(client, key, timeout=1.5, renew=True) as lock:
        renewals = stats(client)["renewals"]
        assert not Lock(client, key).acquire(blocking_timeout=0.05)
        until(lambda: stats(client)["renewals"] > renewals or not lock.is_locked())
        lock.ensure_held()

logging.disable(logging.WARNING)  # about waiting for a lock that this thread holds
with freeze():
    check()
check()
"""
    run_fresh(source, any_server, key, before=freeze)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_asyncio_locks(any_server, key, freeze):
    source = """
import aioredlock_c, redis.asyncio

async def renewed(lock):
    renewals = stats(lock.redis)["renewals"]
    await asyncio.to_thread(until, lambda: stats(lock.redis)["renewals"] > renewals or not lock.is_locked())
    lock.ensure_held()

async def main():
    async with redis.asyncio.Redis(host="127.0.0.1", port=port, client_name=key) as own:
        lock = aioredlock_c.Lock(own, key, timeout=1.5, renew=True, stall_limit=0)
        with freeze():
            await lock.acquire()
            for connection in client.client_list():
                if connection["name"] == key:
                    client.client_kill_filter(_id=connection["id"])
            await renewed(lock)
        await renewed(lock)
        await lock.release()

async def blocked():
    async with redis.asyncio.Redis(host="127.0.0.1", port=port) as own:
        async with aioredlock_c.Lock(own, key, timeout=1.5, renew=True) as lock:
            until(lambda: stats(own)["standby_renewals"] or not lock.is_locked())

logging.disable(logging.WARNING)  # about the blocked loop
asyncio.run(main())
with freeze():  # includes the shutdown of the loop
    asyncio.run(blocked())
"""
    run_fresh(source, any_server, key, before=freeze)


@pytest.mark.slow
def test_the_test_server_still_skips_time(any_server, key, freeze):
    source = """
from aioredlock_c import testing

with freeze(), testing.server() as server:
    with Lock(client, key) as lock:
        server.pass_time_sync(100)
        lock.ensure_held()
    server.take(key)
    assert not Lock(client, key).acquire(blocking_timeout=600)
"""
    run_fresh(source, any_server, key, before=freeze)
