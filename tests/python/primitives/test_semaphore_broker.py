"""The callers of a large semaphore share their event loop's search, also while there is no board."""

import asyncio

import pytest
import redis.asyncio
from support.forms import done
from support.proxied import via
from support.servers import running_server
from support.waiting import aeventually, iterations

from aioredlock_c import Relay, Semaphore, aclose, stats, testing
from aioredlock_c._primitives.semaphore import board
from aioredlock_c._primitives.semaphore import broker as permit_broker

LIMIT, WAITERS = 12, 60


async def fill(api):
    return await asyncio.gather(*(api.acquire() for _ in range(api.limit)))


async def release(permits):
    await asyncio.gather(*(permit.release() for permit in permits))


def waits_in_engine(api):
    """Return how many permits the loop waits for, and how many callers have been told to wait."""
    broker = permit_broker.broker_of(api._arl_primitive().permits(api.name))
    return len(broker._search._waits), len(broker._requests) - len(broker._requests.unanswered())


async def use(api, order=None, number=None):
    async with api:
        if order is not None:
            order.append(number)


@pytest.mark.mutual_exclusion
def test_without_a_board_a_loop_waits_once_for_each_permit(run, any_server, key):
    async def main(client):
        held, order = await fill(Semaphore(client, key, LIMIT, lease=300)), []
        async with via(any_server) as other:
            api = Semaphore(Relay(other.execute_command), key, LIMIT, lease=300)
            waiters = [asyncio.create_task(use(api, order, number)) for number in range(WAITERS)]
            await aeventually(lambda: waits_in_engine(api) == (LIMIT, WAITERS))
            assert await api.acquire(False) is None
            counts = stats(api.redis)
            assert counts["tries"] - counts["polled"] <= 3 * LIMIT
            await held.pop(5).release()
            await asyncio.gather(*waiters)
            assert order == list(range(WAITERS))
            assert stats(api.redis)["acquired"] == WAITERS
            await aclose(api.redis)
        await release(held)

    run(main, any_server)


def test_without_a_board_a_caller_finds_a_permit_that_was_released_during_an_earlier_search(
    run, any_server, key
):
    async def main(client):
        held = {permit.name: permit for permit in await fill(Semaphore(client, key, LIMIT, lease=300))}
        tried, resume = [], asyncio.Event()

        async def execute(*command):
            if command[0] == "SET":
                tried.append(command[1].decode())
                if len(tried) > 1:
                    await resume.wait()
            return await client.execute_command(*command)

        api = Semaphore(Relay(execute), key, LIMIT, lease=300)
        early = asyncio.create_task(api.acquire(False))
        await aeventually(lambda: len(tried) > 1)
        await held.pop(tried[0]).release()
        late = asyncio.create_task(api.acquire(False))
        await aeventually(lambda: len(tried) > 2)
        resume.set()
        (found,) = filter(None, await asyncio.gather(early, late))
        await release([found, *held.values()])
        await aclose(api.redis)  # a withdrawn attempt may still take a permit, and must give it back

    run(main, any_server)


@pytest.mark.wall_clock
def test_waiters_return_to_the_board_when_its_script_works_again(run, any_server, monkeypatch):
    monkeypatch.setattr(board, "SUSPENSION", 0.2)

    async def main(client):
        held = await fill(Semaphore(client, "api", LIMIT, lease=300))
        await client.execute_command(
            "ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all", "-@sortedset"
        )
        async with via(server, username="app", password="secret") as other:
            api = Semaphore(other, "api", LIMIT, lease=300)
            waiters = [asyncio.create_task(use(api)) for _ in range(WAITERS)]
            await aeventually(lambda: waits_in_engine(api) == (LIMIT, WAITERS))
            await client.execute_command("ACL", "SETUSER", "app", "+@all")
            await aeventually(lambda: waits_in_engine(api) == (0, WAITERS))
            await held.pop().release()
            await asyncio.gather(*waiters)
        await release(held)

    with running_server(any_server.kind) as server:
        run(main, server)


@pytest.mark.parametrize("relayed", [False, True])
def test_callers_of_one_pool_share_a_broker_and_keep_their_own_lease(run, any_server, key, relayed):
    async def check_lease(api, seconds, timed):
        async with api as permit:
            assert permit.redis is api.redis
            assert 0 < await api.redis.execute_command("PTTL", permit.name) <= seconds * 1000
            if timed:  # the engine extends a key that was set for a waiter with a shorter timeout
                await aeventually(lambda: permit.remaining() > seconds * 0.85)

    async def main(client):
        held = await fill(Semaphore(client, key, LIMIT, lease=300))
        async with via(any_server) as other:
            relay, waiters = Relay(other.execute_command), []
            for number in range(WAITERS):
                own = relay if relayed else redis.asyncio.Redis(connection_pool=other.connection_pool)
                seconds = 100 * (1 + number % 7)
                options = {"timeout" if number % 2 else "lease": seconds, "blocking_timeout": 60 + number}
                api = Semaphore(own, key, LIMIT, **options)
                waiters.append(asyncio.create_task(check_lease(api, seconds, number % 2)))
            await aeventually(lambda: waits_in_engine(api)[1] == WAITERS)
            await release(held)
            await asyncio.gather(*waiters)
            assert stats(api.redis)["acquired"] == WAITERS
            await aclose(relay)

    run(main, any_server)


@pytest.mark.parametrize("limit", [3, LIMIT])
def test_a_missing_permission_for_the_permits_is_raised(run, any_server, limit):
    async def main(client):
        await client.execute_command("ACL", "SETUSER", "app", "on", ">secret", "~*arl*", "&*", "+@all")
        async with via(server, username="app", password="secret") as other:
            waiters = (Semaphore(other, "api", limit).acquire() for _ in range(5))
            errors = await asyncio.gather(*waiters, return_exceptions=True)
            assert {type(error) for error in errors} == {redis.exceptions.NoPermissionError}

    with running_server(any_server.kind) as server:
        run(main, server)


@pytest.mark.wall_clock  # claims must not expire
def test_an_offer_that_a_guess_has_briefly_taken_is_tried_again(run, any_server, key, monkeypatch):
    async def main(client):
        held = await fill(Semaphore(client, key, LIMIT, lease=300))
        with any_server.admin() as admin:
            await aeventually(lambda: admin.zcount(f"{key}:arl-board-{LIMIT}", 1, "+inf") == LIMIT)
        guessed, update = held.pop(), board.Board.update
        await guessed.release()
        await client.set(guessed.name, "another process", px=60_000)

        async def end_guess_when_full(self, process_id, claims, demand):
            reply = await update(self, process_id, claims, demand)
            if demand.extra and not reply.offers:
                await client.delete(guessed.name)
            return reply

        monkeypatch.setattr(board.Board, "update", end_guess_when_full)
        async with via(any_server) as other:
            permit = await Semaphore(other, key, LIMIT).acquire(False)
            assert permit is not None and permit.name == guessed.name
            await release([permit, *held])

    run(main, any_server)


def test_without_a_board_many_permits_of_another_limit_are_passed_over(form, key):
    async def main(client):
        with testing.server():
            smaller = form.Semaphore(client, key, 400)
            held = [await done(smaller.acquire()) for _ in range(400)]
            last = await done(form.Semaphore(client, key, 401).acquire(False))
            assert last.name == f"{key}:permit-401"
            for permit in [last, *held]:
                await done(permit.release())

    form.run(main)


def test_a_failure_does_not_hold_up_later_callers(form, key):
    async def main(client):
        with testing.server() as server:
            api = form.Semaphore(client, key, LIMIT)
            async with form.block(api):  # keeps the broker
                server.down()
                with pytest.raises(redis.ConnectionError):
                    await done(api.acquire(False))
                server.up()
                await done((await done(api.acquire(1))).release())

    form.run(main)


@pytest.mark.parametrize("limit", [3, LIMIT])
def test_a_wrong_password_costs_one_login(run, any_server, limit):
    async def main(client):
        async with via(server, username="app", password="mistyped") as other:
            waiters = (Semaphore(other, "api", limit).acquire() for _ in range(5))
            errors = await asyncio.gather(*waiters, return_exceptions=True)
            assert {type(error) for error in errors} == {redis.AuthenticationError}
            assert sum(int(entry["count"]) for entry in await client.acl_log()) == 1

    with running_server(any_server.kind) as server:
        run(main, server)


@pytest.mark.parametrize("limit", [3, LIMIT])
def test_aclose_between_two_steps_ends_the_wait(run, any_server, key, limit):
    """Over a relay, a task resumes some iterations after its reply, and the engine has no wait to end meanwhile."""

    async def main(client):
        held = await fill(Semaphore(client, key, limit, lease=300))
        for count in range(12):
            replied = asyncio.Event()

            async def execute(*command, replied=replied):
                reply = await client.execute_command(*command)
                if command[0] == "SET":
                    replied.set()
                return reply

            relay = Relay(execute)
            waiter = asyncio.create_task(Semaphore(relay, key, limit).acquire(10))
            await replied.wait()
            await iterations(count)
            await aclose(relay)
            with pytest.raises(redis.ConnectionError):
                await waiter
        await release(held)

    run(main, any_server)
