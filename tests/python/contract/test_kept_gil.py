"""Every lock type keeps its lease while the holder's work keeps the GIL."""

import asyncio
import contextlib

import pytest
import redis.asyncio
from support import gil
from support.client_kinds import close
from support.clusters import running_cluster
from support.gil import keep_gil, needs_gil
from support.protected import replicated
from support.servers import HOST, running_server, start_server

from aioredlock_c import protect_locks
from contract.scene import SHORT_LEASE, Scene, concurrently, until, with_scenes
from contract.subjects import SELECTED

pytestmark = [needs_gil, pytest.mark.wall_clock]
slow = pytest.mark.slow
tls_server = gil.tls_server
STALL = 2 * SHORT_LEASE


async def enter_all(scenes, **options):
    await concurrently(lambda scene: scene.lock_once(), scenes)  # connect first
    return await concurrently(lambda scene: scene.holder(lease=SHORT_LEASE, **options).entered(), scenes)


async def assert_survive(scenes, calls=1):
    holders = await enter_all(scenes)
    for _ in range(calls):
        keep_gil(STALL / calls)
    for scene, holder in zip(scenes, holders, strict=True):
        await scene.assert_held()
        await holder.leave()


def check_all(*servers, connect, subjects=SELECTED, calls=1):
    async def main():
        async with contextlib.AsyncExitStack() as stack:
            clients = for_threads, for_tasks, *others = [
                connect(each) for each in (redis, *[redis.asyncio] * 3)
            ]
            for client in clients:
                stack.push_async_callback(close, client)
            scenes = [
                Scene(each, *servers, clients=(for_threads if each.threaded else for_tasks, *others))
                for each in subjects
            ]
            await assert_survive([await stack.enter_async_context(scene) for scene in scenes], calls)

    asyncio.run(main())


@with_scenes(SELECTED)
@pytest.mark.portable
async def test_one_long_call(scenes, caplog):
    await assert_survive(scenes)
    assert all(scene.counts("standby_renewals") >= (2,) for scene in scenes)
    await until(lambda: caplog.text.count("the rescue thread renewed") >= len(scenes))


@slow
@pytest.mark.parametrize("calls", [1, 16])
def test_tls(tls_server, calls):
    check_all(tls_server.server, connect=lambda module: module.from_url(tls_server.url), calls=calls)


@slow
def test_unix_socket(server_kind):
    with running_server(server_kind) as server:
        check_all(server, connect=lambda module: module.from_url(server.unix_url))


@slow
def test_sentinel(store):
    sentinel = start_server(store.kind, "--sentinel", config=f"sentinel monitor main {HOST} {store.port} 1\n")
    try:
        check_all(store, connect=lambda module: module.Sentinel([(HOST, sentinel.port)]).master_for("main"))
    finally:
        sentinel.stop()


@slow
def test_cluster(any_server):
    with running_cluster(any_server.kind) as cluster:
        cluster.tolerate_stalls()
        port = cluster.primaries[0].port
        check_all(*cluster.primaries, connect=lambda module: module.RedisCluster(host=HOST, port=port))


@slow
@pytest.mark.parametrize("replicas", [0, 1])
def test_protection(any_server, replicas):
    def connect(module):
        protect_locks(client := module.from_url(primary.url), replicas=replicas)
        return client

    with replicated(any_server.kind) as (primary, _):
        check_all(primary, connect=connect, subjects=[each for each in SELECTED if not each.side])


@slow
@with_scenes(SELECTED)
async def test_stall_limit_applies(scenes):
    holders = await enter_all(scenes, stall_limit=SHORT_LEASE)
    keep_gil(2.5 * SHORT_LEASE)
    for scene, holder in zip(scenes, holders, strict=True):
        assert scene.counts("standby_renewals") > (0,)
        await scene.leave_after_loss(holder)
        assert scene.counts("lost") == (1,)  # a Redisson does not raise


@slow
@with_scenes([each for each in SELECTED if each.kind != "redisson"])
async def test_at_most_still_applies(scenes):
    holders = await enter_all(scenes, at_most=STALL - 1)
    keep_gil(STALL)
    for scene, holder in zip(scenes, holders, strict=True):
        assert scene.counts("standby_renewals") > (0,)
        await scene.leave_after_loss(holder)
