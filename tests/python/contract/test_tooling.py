"""stats(), watch_locks(), the `who` command and testing.server()."""

import asyncio
import json
import os
import re
import socket

import pytest
from redis.exceptions import ConnectionError

import aioredlock_c
from aioredlock_c import LockNotAcquiredError, testing, watch_locks
from aioredlock_c._cli.main import main as command_line
from contract.holder import finished, in_thread
from contract.scene import for_each, until


@for_each()
async def test_stats_count_each_acquisition_once(scene):
    def nonzero():
        names = ("acquired", "released", "given_up", "lost", "waiting_now", "held_now")
        counts = dict(zip(names, scene.counts(*names), strict=True))
        if scene.subject.kind == "small_semaphore":  # it counts each attempt and each wait for a permit
            counts.update(
                given_up=min(counts["given_up"], 1), waiting_now=counts["waiting_now"] / scene.subject.limit
            )
        return {name: count for name, count in counts.items() if count}

    rival = await scene.rival().entered()
    with pytest.raises(LockNotAcquiredError):
        await scene.lock_once(blocking_timeout=0)
    assert nonzero() == {"given_up": 1}
    holder = scene.holder()
    await scene.queued(holder)
    assert nonzero() == {"given_up": 1, "waiting_now": 1}
    await rival.leave()
    await holder.entered()
    assert nonzero() == {"given_up": 1, "acquired": 1, "held_now": 1}
    await holder.leave()
    assert nonzero() == {"given_up": 1, "acquired": 1, "released": 1}


@for_each()
async def test_watch_locks_reports_each_wait_and_hold_once(scene, request):
    subject, by_client, by_class, by_other_class = scene.subject, [], [], []
    rival = await scene.rival().entered()
    own_class = aioredlock_c.Lock if subject.is_decorator else getattr(aioredlock_c, subject.export)
    other_class = aioredlock_c.RLock if own_class is aioredlock_c.Lock else aioredlock_c.Lock
    for events, of in ((by_client, scene.client), (by_class, own_class), (by_other_class, other_class)):
        request.addfinalizer(watch_locks(events.append, of))

    with pytest.raises(LockNotAcquiredError):
        await scene.lock_once(blocking_timeout=0)
    expected = [("wait", "given up")]
    if not subject.threaded:
        waiter = scene.holder()
        await scene.queued(waiter)
        waiter.block.cancel()
        await asyncio.wait([waiter.block])
        expected.append(("wait", "cancelled"))
    await rival.leave()
    await scene.lock_once()
    expected += [("wait", "acquired"), ("hold", "released")]

    assert [(event.phase, event.outcome) for event in by_client] == expected
    assert {event.key for event in by_client} == {", ".join(subject.names(scene.name))}
    assert by_class == by_client and not by_other_class


@for_each()
async def test_who_names_the_holder(scene, capsys):
    async def owners(*arguments):
        status = await finished(
            in_thread(command_line, ["who", *arguments, "--json", "--url", scene.servers[0].url])
        )
        entries = json.loads(capsys.readouterr().out)
        assert status == (0 if entries else 1)
        return [entry["owner"] for entry in entries]

    await scene.release_spare_permits()
    names, listing = scene.subject.names(scene.name), ("--match", f"*{scene.name}*")
    holder = await scene.holder().entered()
    for name in names:
        [owner] = await owners(name)
        assert str(os.getpid()) in owner
    assert await owners(*listing) == [owner] * len(names)
    await holder.leave()
    assert await owners(names[0]) == await owners(*listing) == []


@for_each()
async def test_who_names_the_waiter(scene, capsys):
    async def who(*arguments):
        await finished(in_thread(command_line, ["who", *arguments, "--url", scene.servers[0].url]))
        return capsys.readouterr()

    rival = await scene.rival().entered()
    await scene.queued(waiter := scene.holder())
    name, me = scene.subject.rivals[0].names(scene.name)[0], f"{socket.gethostname()}:{os.getpid()}"
    for arguments in [name], ["--match", f"*{scene.name}*"]:
        entries = json.loads((await who(*arguments, "--json")).out)
        assert {tuple(each["owner"] for each in entry["waiters"]) for entry in entries} - {()} == {(me,)}
    assert re.findall(r"waiter \d+: ([^,]+)", (await who(name)).err) == [me]
    await rival.leave()
    await waiter.leave()


@for_each()
async def test_testing_server(scene):
    await scene.release_spare_permits()  # the fake clock would end their leases
    name, errors = scene.subject.names(scene.name)[-1], []
    with testing.server() as server:
        holder = await scene.holder(on_lost=lambda _, error: errors.append(error)).entered()
        assert server.holds(name) and not scene.keys()
        if scene.subject.limit == 1:
            await scene.assert_held()
        if scene.subject.threaded:
            server.pass_time_sync(300)
        else:
            await server.pass_time(300)
        assert server.holds(name) and not errors

        server.take(name)
        await until(lambda: errors)
        await scene.leave_after_loss(holder)
        with pytest.raises(LockNotAcquiredError):
            await scene.lock_once(blocking_timeout=100)  # of the fake clock

        server.free(name)
        server.down()
        with pytest.raises(ConnectionError):
            await scene.lock_once(blocking_timeout=0)
        server.up()
        await scene.lock_once()
        assert not server.holds(name)
