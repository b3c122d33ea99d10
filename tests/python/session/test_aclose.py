"""`aclose(client)` releases the locks that the running loop holds through the client, and closes their connection."""

from __future__ import annotations

import asyncio
import logging

import pytest
from conftest import Run
from support.clients import Client, client_of, connections, value_of
from support.servers import Server
from support.waiting import aeventually

from aioredlock_c import Redisson, aclose

pytestmark = pytest.mark.portable


def test_aclose_releases_all_locks_and_closes_the_connection(run: Run, server: Server, key: str) -> None:
    async def main() -> None:
        before = connections(server)
        async with client_of(server) as redis:
            locks = [Redisson(redis, key=f"{key}-{number}") for number in range(10)]
            assert await asyncio.gather(*(lock.acquire() for lock in locks)) == [True] * 10
            assert connections(server) == before + 1
            await aclose(redis)
            assert [value_of(server, lock.key) for lock in locks] == [None] * 10
            assert not any(lock.is_locked() for lock in locks)
            await aeventually(lambda: connections(server) == before)

    run(main)


def test_a_lock_can_be_reused_after_aclose_inside_its_block(
    run: Run, any_server: Server, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(redis: Client) -> None:
        async with Redisson(redis, key=key) as lock:
            assert lock is not None
            await aclose(redis)
            assert not lock.is_locked() and value_of(any_server, key) is None
        async with lock:
            assert value_of(any_server, key) == lock.uuid()

    with caplog.at_level(logging.WARNING, "aioredlock_c"):
        run(main, any_server)


def test_aclose_does_not_affect_other_clients(run: Run, any_server: Server, key: str) -> None:
    async def main() -> None:
        async with client_of(any_server) as one, client_of(any_server) as two:
            async with Redisson(two, key=key) as lock:
                assert lock is not None
                async with Redisson(one, key=f"{key}-one"):
                    pass
                await aclose(one)
                assert lock.is_locked() and value_of(any_server, key) == lock.uuid()
                await lock.extend(20)

    run(main)
