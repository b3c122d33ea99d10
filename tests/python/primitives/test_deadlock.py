"""A task or thread that waits for its own lock gets an error, but only if the server agrees."""

import pytest
from support.forms import done

from aioredlock_c import stats

pytestmark = pytest.mark.portable


@pytest.mark.parametrize("timeout", [None, 3600])
@pytest.mark.parametrize("second_client", [False, True])
def test_a_self_deadlock_raises(form, key, timeout, second_client):
    async def main(client):
        other = form.client(host="127.0.0.1") if second_client else client
        async with form.block(form.Lock(client, key, timeout)) as lock:
            with pytest.raises(RuntimeError, match="not reentrant"):
                await done(form.Lock(other, key).acquire())
            assert await done(lock.owned()) and stats(other)["waiting_now"] == 0

    form.run(main)


def test_the_same_name_in_another_database_is_another_lock(form, key):
    async def main(client):
        other = form.client(db=5)
        await done(other.set(key, "somebody", px=200))
        async with form.block(form.Lock(client, key)), form.block(form.Lock(other, key)) as lock:
            assert await done(lock.owned())

    form.run(main)


def test_a_deleted_lock_with_a_timeout_can_be_acquired_again(form, key):
    async def main(client):
        async with form.block(form.Lock(client, key, timeout=3600)) as lock:
            form.admin.delete(key)
            assert await done(lock.acquire())

    form.run(main)


def test_outside_a_block_a_timeout_ends_the_wait(form, key):
    async def main(client):
        lock = form.Lock(client, key, timeout=3600)
        assert await done(lock.acquire())
        form.admin.pexpire(key, 200)
        assert await done(lock.acquire())
        await done(lock.release())

    form.run(main)
