"""What a notification from another client can do to a waiter, as "Whom we trust" in docs/reference/safety.md says."""

import asyncio
import uuid

import pytest
from support.clients import client_of
from support.protected import end_grace_period
from support.servers import running_server
from support.waiting import aeventually

from aioredlock_c import Lock, LockLostError, protect_locks, stats


@pytest.fixture
def own_server(any_server):
    with running_server(any_server.kind) as server:
        end_grace_period(server)
        yield server


async def queue_for_job(server, client):
    """Return a waiting lock, its task, and its channel and token as any client can read them from the queue."""
    lock = Lock(client, "job")
    task = asyncio.create_task(lock.acquire())
    await aeventually(lambda: stats(client)["queued_now"] == 1)
    (entry,) = server.admin().lrange("job:arl-queue", 0, -1)
    connection_id, token, _ = entry.split()
    return lock, task, f"arl:{connection_id}", token


def script_calls(server):
    counts = server.admin().info("commandstats")
    return sum(counts.get(f"cmdstat_{name}", {"calls": 0})["calls"] for name in ("eval", "evalsha"))


def test_a_notification_with_the_waiters_token_starts_a_hold(run, own_server):
    async def main(first):
        async with client_of(own_server) as second, Lock(first, "job"):
            waiter, task, channel, token = await queue_for_job(own_server, second)
            own_server.admin().publish(channel, f"{token} job")
            assert await task and waiter.is_locked()
            with pytest.raises(LockLostError) as loss:
                await waiter.reacquire()
            assert loss.value.reason == "taken"

    run(main, own_server)


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("protected", [False, True], ids=["another token", "protect_locks"])
def test_other_notifications_grant_nothing(run, own_server, protected):
    async def main(first):
        async with client_of(own_server) as second:
            if protected:
                protect_locks(second, replicas=0)
            async with Lock(first, "job", lease=60):
                waiter, task, channel, token = await queue_for_job(own_server, second)
                calls = script_calls(own_server)
                own_server.admin().publish(channel, f"{token if protected else uuid.uuid4()} job")
                own_server.admin().publish(channel, "- job")  # its effect shows that the first one was read
                await aeventually(lambda: script_calls(own_server) > calls)
                assert not waiter.is_locked() and not task.done()
            assert await task
            await waiter.release()

    run(main, own_server)
