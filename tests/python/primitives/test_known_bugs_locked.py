"""Situations from public bug reports against other locking decorators."""

import asyncio

import pytest
import redis

from aioredlock_c import locked, sync


@pytest.fixture
def client(any_server):
    with redis.Redis(port=any_server.port) as client:
        yield client


@pytest.fixture
def app():
    with pytest.importorskip("celery").Celery(broker="memory://", set_as_current=False) as app:
        yield app


def test_the_order_of_a_dict_does_not_change_the_key(client, key):
    """https://github.com/cameronmaske/celery-once/issues/58"""
    keys = sync.locked(client, key + "{kwargs}")(lambda **kwargs: client.keys(key + "*"))
    assert keys(a=[{"x": 1, "y": 2}], b=0) == keys(b=0, a=[{"y": 2, "x": 1}]) != []


def test_automatic_retries_use_the_same_key(app, client, key):
    """https://github.com/cameronmaske/celery-once/issues/74"""
    held = []

    @app.task(autoretry_for=(OSError,), shared=False)
    @sync.locked(client, "{name}", skip=True)
    def task(name):
        held.append(client.exists(name))
        if len(held) < 3:
            raise OSError

    task.apply([key])
    assert held == [1, 1, 1]


def test_a_memory_address_is_not_accepted_in_a_key(app, client):
    """https://github.com/cameronmaske/celery-once/issues/93"""

    @app.task(bind=True, shared=False)
    @sync.locked(client, "{args}")
    def task(*args): ...

    with pytest.raises(TypeError, match="memory address"):
        task()


def test_a_bound_task(app, client, key):
    """https://github.com/steinitzu/celery-singleton/issues/27"""

    @app.task(bind=True, shared=False)
    @sync.locked(client, "{name}")
    def task(self, name, other):
        return client.exists(name)

    assert task.apply([key, 2]).get() == 1


def test_positional_keyword_and_default_arguments_give_one_key(client, key):
    """https://github.com/closeio/tasktiger/issues/159"""
    held = sync.locked(client, "{name}")(lambda name=key: client.exists(key))
    assert held(key) and held(name=key) and held()


@pytest.mark.mutual_exclusion
def test_concurrent_calls_wait_for_each_other(run, any_server, key):
    """https://github.com/Krukov/cashews/issues/332"""

    async def main(client):
        events = []

        @locked(client, key)
        async def work():
            events.append("in")
            await client.ping()
            events.append("out")

        await asyncio.gather(*(work() for _ in range(10)))
        assert events == ["in", "out"] * 10

    run(main, any_server)
