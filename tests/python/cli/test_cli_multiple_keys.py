"""`who` and `release` for locks that have several keys."""

import asyncio
import json

import pytest
import sites
from sites import Site
from support.clusters import call
from support.protected import end_grace_period
from support.servers import HOST
from support.waiting import aeventually

from aioredlock_c import Lock, LockLostError, Semaphore, protect_locks

cluster, site, standalone = sites.cluster, sites.site, sites.standalone


async def assert_lost(hold):
    await aeventually(lambda: not hold.is_locked())
    with pytest.raises(LockLostError):
        await hold.release()


def test_readers_then_a_writer_then_a_reader(site):
    async def main():
        first, second, third, fourth = (site.lock() for _ in range(4))
        readers = [await first.read.acquire(), await second.read.acquire()]
        assert await site.roles() == ["reader", "reader"]
        writer = asyncio.create_task(third.write.acquire())
        await site.queued("readers")
        late = asyncio.create_task(fourth.read.acquire())
        await site.queued("turn")
        await aeventually(lambda: len(site.db.keys("*readers:" + "?" * 32)) == 2)
        assert (await site.cli("release", site.name, "--dry-run"))[1].count("Would release") == 2
        assert await site.roles() == ["reader", "reader", "waiting_writer"]
        status, out, err = await site.cli("who", site.name)
        assert (status, len(out.splitlines())) == (0, 2)
        assert "waiting for readers" in err.splitlines()[0] and "2 processes wait" in err
        assert {line.split()[0] for line in (await site.cli("who"))[1].splitlines()} == {site.name}

        assert (await site.cli("release", site.name, "--force"))[0] == 0
        for reader in readers:
            await assert_lost(reader)
        await writer
        await aeventually(lambda: not site.db.keys("*readers:" + "?" * 32))
        assert await site.roles() == ["writer"] and not late.done()

        assert (await site.cli("release", site.name, "--force"))[0] == 0
        await (await late).release()
        await assert_lost(writer.result())
        assert await site.cli("who", site.name) == (1, "nobody\n", "")

    site.run(main)


def test_a_writer_that_also_reads(site):
    async def main():
        lock = site.lock()
        holds = [await lock.write.acquire(), await lock.read.acquire()]
        assert await site.roles() == ["reader", "writer_with_reader"]
        assert (await site.cli("release", site.name, "--force"))[0] == 0
        assert site.db.keys() == []
        for hold in holds:
            await assert_lost(hold)

    site.run(main)


def test_a_large_semaphore(site):
    async def main():
        full, other = (Semaphore(site.client(), site.name, 20, lease=600) for _ in range(2))
        permits = [await full.acquire() for _ in range(20)]
        waiter = asyncio.create_task(other.acquire())
        await site.queued("bell")
        for name in [site.name], []:
            shown = json.loads((await site.cli("who", *name, "--json"))[1])
            assert {each["key"]: each["waiting"] for each in shown} == {permit.name: 1 for permit in permits}
        (bell,) = site.db.keys("*bell-20")
        assert (await site.cli("release", bell, "--force", "--exact"))[0] == 1
        assert (await site.cli("release", site.name, "--force"))[1].count("is free now") == 20
        for permit in permits:
            await assert_lost(permit)
        await (await waiter).release()

    site.run(main)


def test_dead_readers_and_application_data_are_not_holders(standalone, capsys):
    site = Site(standalone, False, "doc", capsys)
    site.db.sadd("doc:arl-readers", "a" * 32, "b" * 32)
    site.db.mset({"doc:arl-readers:" + "b" * 32: "data", "doc:arl-turn": "data", "other:arl-readers": "data"})

    async def main():
        assert await site.roles() == []
        for name in "doc", "other":
            assert (await site.cli("release", name, "--force"))[0] == 1
        assert site.db.dbsize() == 4

    site.run(main)


def test_unreadable_readers_are_an_error(standalone, capsys):
    site = Site(standalone, False, "doc", capsys)
    call(standalone, "ACL SETUSER", "viewer", "on", ">sesame", "~*", "+get", "+pttl")
    url = f"redis://viewer:sesame@{HOST}:{standalone.port}"

    async def main():
        assert await site.cli("who", "doc", url=url) == (1, "nobody\n", "")
        async with site.lock().read:
            status, out, err = await site.cli("who", "doc", url=url)
        assert (status, out) == (2, "") and "cannot list the readers" in err

    site.run(main)


def test_the_keys_of_protect_locks_are_not_locks(site):
    keys = ["arl-term:v2:{0}" if site.is_cluster else "arl-term:v2", "arl-term"]
    for key in keys:
        end_grace_period(site.server, key)

    async def main():
        client = site.client()
        protect_locks(client, replicas=0)
        async with Lock(client, site.name):
            pass
        before = {key: site.db.get(key) for key in site.db.keys()}
        assert before.keys() == {*keys, f"{keys[0]}:settings"}
        assert (await site.cli("who", "--json"))[:2] == (1, "[]\n")
        for key in before:
            for arguments in ["who"], ["release", "--force"], ["release", "--force", "--exact"]:
                assert (await site.cli(*arguments, key))[:2] == (1, "nobody\n")
        assert {key: site.db.get(key) for key in site.db.keys()} == before

    site.run(main)
