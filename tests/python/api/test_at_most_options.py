"""How `at_most` combines with the other arguments and methods of Lock and `locked`."""

import asyncio
from datetime import timedelta

import pytest
import redis
import redis.asyncio

import aioredlock_c
from aioredlock_c import Lock, LockLostError, locked, sync, testing

each_form = pytest.mark.parametrize(
    ("package", "client"), [(aioredlock_c, redis.asyncio.Redis), (sync, redis.Redis)], ids=["asyncio", "sync"]
)


@each_form
@pytest.mark.parametrize("options", [{"timeout": 60}, {"renew": False}])
def test_a_lock_that_is_not_renewed_refuses_at_most(package, client, options):
    with pytest.raises(ValueError, match="at_most"):
        package.Lock(client(), "job", at_most=30, **options)
    with pytest.raises(ValueError, match="at_most"):
        package.Semaphore(client(), "job", 2, at_most=30, **options)
    with pytest.raises(ValueError, match="at_most"):
        package.locked(client(), "job", at_most=30, **options)


def test_a_refused_assignment_of_timeout_keeps_the_limit():
    lock = sync.Lock(redis.Redis(), "job", at_most=timedelta(seconds=30))
    with pytest.raises(ValueError, match="at_most"):
        lock.timeout = 60
    lock.name = "other job"
    with testing.server() as server:
        lock.acquire()
        server.pass_time_sync(31)
        with pytest.raises(LockLostError, match="at_most=30 s"):
            lock.release()


def test_a_user_token_or_a_custom_do_acquire_refuses_at_most(server, key):
    class Custom(sync.Lock):
        def do_acquire(self, token):
            return super().do_acquire(token)

    async def main():
        async with redis.asyncio.Redis(port=server.port) as client:
            with pytest.raises(TypeError, match="at_most"):
                await Lock(client, key, at_most=30).acquire(token="mine")

    asyncio.run(main())
    with redis.Redis(port=server.port) as client:
        with pytest.raises(TypeError, match="at_most"):
            sync.Lock(client, key, at_most=30).acquire(token="mine")
        with pytest.raises(TypeError, match="at_most"), Custom(client, key, at_most=30):
            pass


def test_extensions_do_not_move_the_limit(server, key):
    with redis.Redis(port=server.port) as client, sync.Lock(client, key, lease=10, at_most=100) as lock:
        assert lock.extend(1000) and lock.extend(1000, replace_ttl=True) and lock.reacquire()
        assert 50 < lock.remaining() <= 100 and client.pttl(key) <= 102_005
        with pytest.raises(LockLostError, match="at_most"):
            lock.ensure_held(101)


def test_scripts_that_would_move_the_limit_are_refused(server, key):
    class Custom(sync.Lock):
        def do_extend(self, additional_time, replace_ttl):
            return super().do_extend(additional_time, replace_ttl)

    with redis.Redis(port=server.port) as client, Custom(client, key, lease=1000, at_most=100) as lock:
        for call in (lambda: lock.extend(1000), lock.do_reacquire):
            with pytest.raises(TypeError, match="at_most"):
                call()
        assert lock.is_locked() and client.pttl(key) <= 102_005


def test_the_wait_for_at_least_does_not_count():
    async def main():
        @locked(redis.asyncio.Redis(), "job", at_least=60, at_most=30, raise_on_release_error=False)
        async def job(started):
            started.set()
            await asyncio.Event().wait()

        with testing.server() as server:
            first = asyncio.create_task(job(started := asyncio.Event()))
            await started.wait()
            first.cancel()
            await asyncio.wait([first])
            second = asyncio.create_task(job(started := asyncio.Event()))
            await server.pass_time(61)
            await started.wait()
            await server.pass_time(28)
            assert server.holds("job")
            await server.pass_time(2)
            assert not server.holds("job")
            second.cancel()
            await asyncio.wait([second])

    asyncio.run(main())


def test_each_call_of_a_limited_function_has_the_limit():
    @sync.locked(redis.Redis(), "job", limit=3, at_most=30)
    def job(seconds):
        server.pass_time_sync(seconds)

    with testing.server() as server:
        job(29)
        job(29)
        with pytest.raises(LockLostError, match="at_most"):
            job(31)
