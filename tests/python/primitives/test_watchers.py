"""Only the first waiters check a timed lock often, and yet its deletion is noticed."""

import asyncio
import contextlib
import uuid

import pytest
from support import fixtures
from support.clients import client_of
from support.monitor import Monitor
from support.waiting import aeventually

from aioredlock_c import Lock, _core, stats

WATCHERS = 8
TIMED, RENEWED = "8000", "8001"  # the third group of a token

own_server = fixtures.own_server


def new_token(group):
    token = str(uuid.uuid4())
    return f"{token[:14]}{group}{token[18:]}"


def run_script(server, verb, key, token, *flags, queue=None):
    keys = key, queue or f"{key}:arl-queue"
    return server.admin().eval(_core._scripts()["QUEUE"][0], 2, *keys, verb, token, "a0", 10_000, *flags)


@pytest.mark.parametrize(("flags", "longest"), [((), 1500), (("1",), 1000)], ids=["server", "cluster"])
def test_the_interval_grows_with_the_place(server, key, flags, longest):
    """On a cluster, each waiter must also notice soon that the key has moved to another node."""
    server.admin().set(key, new_token(TIMED), px=600_000)
    tokens = [new_token(TIMED) for _ in range(30)]
    expected = [min(max(400, 50 * place), longest) for place in range(1, 31)]
    for verb in "JOIN", "STAY":
        assert [run_script(server, verb, key, token, *flags) for token in tokens] == expected
    server.admin().delete(*server.admin().keys(f"{key}*"))


def test_a_late_grant_skips_the_waiters_of_a_twin(server, key):
    """On a cluster, `job` and `{job}` share a queue."""
    if server.kind == "redis6":
        pytest.skip("queues on a cluster need Redis 7")
    admin, twin, queue = server.admin(), f"{{{key}}}", f"{{{key}}}:arl-queue"
    late, *ours = (new_token(RENEWED) for _ in range(18))
    admin.mset({key: late, twin: new_token(RENEWED)})
    with admin.pubsub() as listener:
        listener.ssubscribe("arl:a0")
        assert listener.get_sharded_message(timeout=10)["type"] == "ssubscribe"
        for name, token in *((key, token) for token in ours), (twin, new_token(RENEWED)):
            run_script(server, "JOIN", name, token, "1", queue=queue)
        run_script(server, "LEAVE", key, late, "1", "late", queue=queue)
    assert admin.get(key) == ours[-1]
    assert admin.llen(queue) == len(ours)
    admin.delete(*admin.keys(f"*{key}*"))


@contextlib.asynccontextmanager
async def waiting_processes(server, key, count):
    """Yield the tasks of waiters that each have a connection, in the order of the queue."""
    async with contextlib.AsyncExitStack() as stack:
        tasks = []
        for _ in range(count):
            client = await stack.enter_async_context(client_of(server))
            tasks.append(asyncio.create_task(Lock(client, key, timeout=600).acquire()))
            await aeventually(lambda client=client: stats(client)["queued_now"])
        try:
            yield tasks
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
    server.admin().delete(key)


def notified_channels(monitor):
    published = (command.words for command in monitor.commands() if command.name == "PUBLISH")
    return [words[1].removeprefix("arl:") for words in published if words[2].startswith("- ")]


def channels_in(server, key):
    return [entry.split()[0] for entry in server.admin().lrange(f"{key}:arl-queue", 0, -1)]


@pytest.mark.parametrize("event", ["release", "cancellation"])
def test_only_the_waiter_that_becomes_a_watcher_is_notified(run, own_server, key, event):
    async def main(client):
        holder = Lock(client, key, timeout=600)
        assert await holder.acquire()
        async with waiting_processes(own_server, key, WATCHERS + 4) as tasks:
            next_watcher = channels_in(own_server, key)[WATCHERS]
            with Monitor(own_server) as monitor:
                if event == "release":
                    await holder.release()
                else:
                    tasks[0].cancel()
                await aeventually(lambda: len(channels_in(own_server, key)) < len(tasks))
                assert notified_channels(monitor) == [next_watcher]

    run(main, own_server)


def test_a_deleted_lock_goes_to_the_oldest_waiter_that_is_left(run, any_server, key):
    async def main(client):
        assert await Lock(client, key, timeout=600).acquire()
        async with waiting_processes(any_server, key, 2 * WATCHERS + 2) as tasks:
            for task in tasks[: 2 * WATCHERS]:
                task.cancel()
            await aeventually(lambda: len(channels_in(any_server, key)) == 2)
            await client.delete(key)
            assert await tasks[-2]
            assert not tasks[-1].done()

    run(main, any_server)
