"""The public types. `make lint` checks this file strictly, so an unneeded `type: ignore` fails too."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal, NoReturn

import pytest
import redis
from redis.asyncio import Redis

from aioredlock_c import Lock, LockLostError, Redisson, Semaphore, locked, run_as_leader, sync

if TYPE_CHECKING:
    from typing_extensions import assert_type
else:

    def assert_type(value: Any, kind: Any) -> None:
        """Do nothing, like typing.assert_type of Python 3.11."""


CLIENT = Redis(port=1)


def test_arguments_of_redisson_are_checked() -> None:
    Redisson(CLIENT, "k", 10, 0.02, 0.1, 10, "bag", required=True, on_lost=lambda lock, error: None)
    with pytest.raises(TypeError):
        Redisson(CLIENT, ex="10")  # type: ignore[call-overload]
    with pytest.raises(TypeError):
        Redisson(CLIENT, timeout=10)  # type: ignore[call-overload]
    with pytest.raises(TypeError):
        Redisson(CLIENT, required=True, ex="10")  # type: ignore[call-overload]
    with pytest.raises(ValueError):
        Redisson(CLIENT, on_lost="cancle")  # type: ignore[call-overload]


def test_a_subclass_has_arguments_of_its_own() -> None:
    class Job(Redisson):
        def __init__(self, *, number: int) -> None:
            super().__init__(CLIENT, number)

    assert Job(number=3).key == "3"
    with pytest.raises(TypeError):
        Job(key=3)  # type: ignore[call-arg]


def test_async_with_has_the_right_result_type() -> None:
    async def main() -> None:
        async with Redisson(CLIENT, required=True) as entered:
            entered.ensure_held()
        async with Redisson(CLIENT) as perhaps:
            assert_type(perhaps, Redisson | None)
        async with Lock(CLIENT, "k") as lock:
            assert_type(lock, Lock)

    assert callable(main)


def test_isinstance_narrows_the_result_of_client_lock() -> None:
    lock = CLIENT.lock("k", lock_class=Lock)
    assert isinstance(lock, Lock)  # redis-py's annotation names its own class
    assert_type(lock.remaining(), float)


def test_the_reason_of_a_loss_is_one_of_five() -> None:
    reason = LockLostError().reason
    assert reason is None
    assert_type(LockLostError().reason, Literal["expired", "limit", "refused", "deleted", "taken"] | None)


def test_a_url_is_not_a_client() -> None:
    with pytest.raises(TypeError):
        Lock("redis://localhost", "k")  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        Redisson("redis://localhost")  # type: ignore[call-overload]
    with pytest.raises(TypeError):
        Semaphore("redis://localhost", "k", 2)  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        sync.Lock("redis://localhost", "k")  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        sync.Semaphore("redis://localhost", "k", 2)  # type: ignore[arg-type]


def test_a_misspelt_option() -> None:
    with pytest.raises(TypeError, match="Lock.*timeuot"):
        Lock(CLIENT, "k", timeuot=5)  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="Semaphore.*timeuot"):
        Semaphore(CLIENT, "k", 2, timeuot=5)  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="Semaphore.*timeuot"):
        sync.Semaphore(redis.Redis(port=1), "k", 2, timeuot=5)  # type: ignore[call-arg]


def test_attributes_have_types() -> None:
    lock, threaded = Lock(CLIENT, "k"), sync.Lock(redis.Redis(port=1), "k")
    assert_type(lock.timeout, float | None)
    assert_type(threaded.timeout, float | None)
    lock.timeout = timedelta(seconds=5)
    assert lock.timeout == 5
    with pytest.raises(TypeError):
        threaded.timeout = "5"  # type: ignore[assignment]


def test_locked_keeps_the_types_of_a_function() -> None:
    async def fetch(number: int) -> str:
        return ""

    def get_client() -> redis.Redis:
        return redis.Redis(port=1)

    class Cart:
        @sync.locked(get_client, "k", on_lost=lambda lock, error: lock.remaining())
        def total(self, *, tax: bool) -> int:
            return 0

        @classmethod
        @sync.locked(get_client(), lambda cls: "k", skip=True, default="busy")
        def count(cls) -> int:
            return 0

    async def main(skip: bool) -> None:
        assert_type(await asyncio.create_task(locked(CLIENT, "k", lease=5)(fetch)(number=1)), str)
        assert_type(await locked(lambda: CLIENT, "k", skip=skip)(fetch)(1), str | None)
        assert_type(await locked(CLIENT, "k", skip=True, default=0)(fetch)(1), str | int)
        assert_type(Cart().total(tax=True), int)
        assert_type(Cart.count(), int | str)
        await locked(CLIENT, "k")(fetch)("1")  # type: ignore[arg-type]
        Cart().total()  # type: ignore[call-arg]
        locked(CLIENT, "k")(get_client)  # type: ignore[arg-type]
        locked(CLIENT, "k", timeuot=5)  # type: ignore[call-overload]
        sync.locked(get_client, "k", on_lost="cancel")  # type: ignore[call-overload]

    assert callable(main)


def test_locked_with_a_limit_is_typed() -> None:
    async def fetch(number: int) -> str:
        return ""

    def get_client() -> redis.Redis:
        return redis.Redis(port=1)

    def on_lost(permit: Lock, error: LockLostError) -> None: ...

    def on_lost_semaphore(semaphore: Semaphore, error: LockLostError) -> None: ...

    async def main() -> None:
        assert_type(await locked(CLIENT, "k", limit=5, on_lost=on_lost)(fetch)(1), str)
        assert_type(await locked(CLIENT, "k", limit=None, skip=True)(fetch)(1), str | None)
        assert_type(await locked(CLIENT, "k", limit=5, skip=True, default=0)(fetch)(1), str | int)
        assert_type(sync.locked(get_client, "k", limit=5, skip=True)(len)(""), int | None)
        locked(CLIENT, "k", limit=5, on_lost=lambda permit, error: permit.limit)  # type: ignore[attr-defined]
        sync.locked(get_client, "k", limit=5, on_lost=lambda permit, error: permit.limit)  # type: ignore[attr-defined]
        locked(CLIENT, "k", limit=5, on_lost=on_lost_semaphore)  # type: ignore[arg-type]
        locked(CLIENT, "k", limit=2.5)  # type: ignore[call-overload]
        sync.locked(get_client, "k", limit="5")  # type: ignore[call-overload]

    assert callable(main)


def test_run_as_leader_is_typed() -> None:
    async def work(lock: Lock) -> None: ...

    async def takes_nothing() -> None: ...

    def main() -> list[object]:
        task = asyncio.create_task(run_as_leader(CLIENT, "k", work, interval=timedelta(hours=1), lease=5))
        assert_type(task, asyncio.Task[NoReturn])
        return [
            run_as_leader(CLIENT, "k", lambda lock: asyncio.gather(work(lock), lock.fence())),
            run_as_leader(CLIENT, "k", takes_nothing),  # type: ignore[arg-type]
            run_as_leader(CLIENT, "k", print),  # type: ignore[arg-type]
            run_as_leader(CLIENT, "k", work, interval="1"),  # type: ignore[arg-type]
            run_as_leader(CLIENT, "k", work, timeout=1),  # type: ignore[call-arg]
        ]

    assert callable(main)


def test_statistics_and_events_are_typed() -> None:
    counts = sync.stats(CLIENT)
    assert_type(counts["lost"], int)
    assert counts.keys() == sync.LockStats.__required_keys__
    with pytest.raises(KeyError):
        counts["losses"]  # type: ignore[typeddict-item]
    event = sync.LockEvent("k", "wait", "given up", 0.1)
    assert event.outcome != "timeout"  # type: ignore[comparison-overlap]
