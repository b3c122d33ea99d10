"""The guide's fenced write to Redis rejects a former holder, on one server and on a cluster."""

import asyncio

import pytest
from redis.asyncio import Redis, RedisCluster
from redis.exceptions import ResponseError
from support import fixtures, pages
from support.servers import HOST

from aioredlock_c import aclose

cluster, module_server = fixtures.cluster, fixtures.module_server
CLAIM, WRITE = 0, 1  # the scripts of a deposit, in order


@pytest.fixture(params=["server", pytest.param("cluster", marks=pytest.mark.slow)])
def connect(request, module_server):
    if request.param == "server":
        return lambda: Redis(host=HOST, port=module_server.port)
    port = request.getfixturevalue("cluster").primaries[0].port
    return lambda: RedisCluster(host=HOST, port=port)


async def suspended(example, client, amount, step):
    """Run a deposit until just before this step. Return a coroutine function that runs the rest."""
    has_arrived, may_resume = asyncio.Event(), asyncio.Event()
    steps, evaluate = iter((CLAIM, WRITE)), client.eval

    async def delayed(*arguments):
        if next(steps) == step:
            has_arrived.set()
            await may_resume.wait()
        return await evaluate(*arguments)

    async def resume():
        may_resume.set()
        await task

    client.eval = delayed
    task = asyncio.create_task(example.deposit(client, amount))
    task.add_done_callback(lambda _: has_arrived.set())
    await has_arrived.wait()
    return resume


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("step", [CLAIM, WRITE], ids=["claim", "write"])
def test_a_former_holder_cannot_write_after_its_successor_has_read(connect, module_server, step):
    example = pages.imported("fenced_hash.py", module_server.url)

    async def main():
        async with connect() as former, connect() as successor:
            await former.delete("account:17")
            await example.deposit(former, 100)
            resume_former = await suspended(example, former, 10, step)
            assert await successor.delete("lock:account:17")  # as if the lease had expired
            resume_successor = await suspended(example, successor, 5, WRITE)
            with pytest.raises(ResponseError, match="FENCED"):
                await resume_former()
            assert await successor.hget("account:17", "balance") == b"100"
            await resume_successor()
            assert await successor.hget("account:17", "balance") == b"105"
            await aclose(former)
            await aclose(successor)

    asyncio.run(main())
