"""The containers for state per pool and per event loop."""

import asyncio
import gc
import weakref

from aioredlock_c._state import PerLoop, PerPool


class Equal:
    """Like the node of a cluster client."""

    def __eq__(self, other):
        return True

    __hash__ = None


def test_equal_pools_have_their_own_values():
    table, first, second = PerPool(), Equal(), Equal()
    table.set(first, 1)
    assert table.get(second) is None
    assert (table.setdefault(first, 2), table.setdefault(second, 3)) == (1, 3)


def test_a_value_ends_with_its_pool():
    table, pool = PerPool(), Equal()
    table.set(pool, Equal())
    table.set(pool, Equal())
    value = weakref.ref(table.setdefault(pool, Equal()))
    assert value() is not None
    del pool
    assert value() is None


def test_a_value_that_a_finalizer_sets_does_not_pass_to_a_later_pool():
    table = PerPool()

    class Pool:
        def __del__(self):
            if vars(self):
                table.set(self, "stale")

    pool = Pool()
    pool.cycle = pool
    del pool
    gc.collect()
    later = [Pool() for _ in range(1000)]  # one of them probably has the same id()
    assert {table.get(each) for each in later} == {None}
    assert {table.setdefault(each, "new") for each in later} == {"new"}


def test_a_missing_pool_has_no_value():
    assert PerPool().get(None) is None


def test_an_object_is_shared_within_one_loop_while_it_is_in_use():
    table, pool = PerLoop(), Equal()

    async def get(pool=pool, key="key"):
        return table.get(pool, key, Equal)

    async def main():
        shared = await get()
        assert await get() is shared
        assert await get(Equal()) is not shared
        assert await get(key="other") is not shared
        assert await asyncio.to_thread(asyncio.run, get()) is not shared
        return weakref.ref(shared)

    assert asyncio.run(main())() is None
