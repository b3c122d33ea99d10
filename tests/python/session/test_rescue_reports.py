"""The rescue thread never fails silently, and its warning names the right cause."""

import asyncio
import contextlib
import re
import time
from pathlib import Path

import pytest
import redis.asyncio
from support import fixtures, gil
from support.clusters import call
from support.exclusion import assert_exclusive
from support.forms import done
from support.gil import keep_gil, needs_gil
from support.protected import replicated, suspended
from support.rescues import LEASE, STALL, connected, held
from support.servers import HOST
from support.waiting import aeventually

from aioredlock_c import LockLostError, RLock, protect_locks, sync
from aioredlock_c._session.rescue import EXPLANATIONS, Failure
from aioredlock_c._transport.direct import DirectRoute

pytestmark = [needs_gil, pytest.mark.slow, pytest.mark.wall_clock]
own_server, tls_server = fixtures.own_server, gil.tls_server


def assert_losses_say(expected, url, fault=lambda: None, **options):
    """Lose locks in both forms by a stall that follows `fault()`, and check their errors."""

    async def main():
        async with connected(url) as client:
            with redis.from_url(url) as blocking:
                holds = [
                    await held(client, **options),
                    await RLock(client, "r", lease=LEASE, **options).acquire(),
                ]
                holds.append(lock := sync.Lock(blocking, "other", lease=LEASE, **options))
                assert lock.acquire()
                with fault() or contextlib.nullcontext():
                    keep_gil(STALL)
                    assert_exclusive(not any(hold.is_locked() for hold in holds))
                for hold in holds:
                    with pytest.raises(LockLostError, match=expected) as raised:
                        await done(hold.release())
                    assert raised.value.reason == "expired" and "sesame" not in str(raised.value)

    asyncio.run(main())


def ignore(_):
    """Discard a command's reply, so that it is not taken for a context manager."""


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("ACL SETUSER app resetpass >other", "refused the credentials"),
        ("CONFIG SET maxclients 1", "no connection"),
        ("CONFIG SET min-replicas-to-write 1", "replied with an error"),
        ("FLUSHALL", "deleted or taken"),
    ],
)
def test_a_server_that_refuses(own_server, command, expected):
    call(own_server, *"ACL SETUSER app on >sesame ~* &* +@all".split())
    url = f"redis://app:sesame@{HOST}:{own_server.port}"
    assert_losses_say(expected, url, lambda: ignore(own_server.admin().execute_command(*command.split())))


def test_a_server_that_has_gone(own_server):
    assert_losses_say("no connection", own_server.url, own_server.stop)


def test_a_server_that_does_not_reply(own_server):
    assert_losses_say("did not reply", own_server.url, lambda: suspended(own_server))


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("tls-cert-file {0} tls-key-file {0}", "another certificate"),
        ("tls-protocols TLSv1.2", "TLS handshake"),
    ],
)
def test_a_change_of_tls(tls_server, change, expected):
    settings = change.format(tls_server.directory / "other.pem").split()
    assert_losses_say(
        expected, tls_server.url, lambda: ignore(tls_server.server.admin().config_set(*settings))
    )


def test_stall_limit(own_server):
    assert_losses_say("stall_limit", own_server.url, stall_limit=LEASE / 2)


def test_a_client_that_is_not_covered(own_server, monkeypatch):
    monkeypatch.setenv("AIOREDLOCK_NATIVE_RENEWAL", "0")
    assert_losses_say("not covered", own_server.url)


def test_a_renewal_that_protection_rejects(any_server):
    async def main():
        async with connected(primary.url) as client:
            protect_locks(client, replicas=1, grace=LEASE)
            lock = await held(client)
            with suspended(replica):
                keep_gil(STALL)
                with pytest.raises(LockLostError, match="could not confirm"):
                    lock.ensure_held()

    with replicated(any_server.kind) as (primary, replica):
        asyncio.run(main())


@pytest.mark.parametrize("deleted_first", [True, False])
@pytest.mark.parametrize("expected", ["stall_limit", "replied with an error"])
def test_each_loss_has_the_reason_of_its_own_rescue(own_server, expected, deleted_first):
    call(own_server, *"ACL SETUSER app on >sesame ~* &* +@all".split())

    async def main():
        async with connected(f"redis://app:sesame@{HOST}:{own_server.port}") as client:
            limits = {"deleted": 60, "other": LEASE / 2 if expected == "stall_limit" else 60}
            names = sorted(limits, reverse=not deleted_first)
            locks = {name: await held(client, name, stall_limit=limits[name]) for name in names}
            own_server.admin().delete("deleted")
            call(own_server, *"ACL SETUSER app resetkeys ~deleted*".split())
            keep_gil(STALL)
            for name, reason in ("deleted", "deleted or taken"), ("other", expected):
                with pytest.raises(LockLostError, match=reason):
                    locks[name].ensure_held()

    asyncio.run(main())


def test_every_failure_of_the_engine_has_its_words():
    header = (Path(__file__).parents[3] / "src/core/arl.h").read_text()
    names = re.findall(r"^    ARL_RESCUE_(\w+)", header, re.MULTILINE)
    assert names[1:] == [each.name for each in Failure][1:] == [Failure(each).name for each in EXPLANATIONS]


# ---- the warning ----


def rescue_warnings(caplog):
    return [message for message in caplog.messages if "the rescue thread renewed" in message]


def test_a_slow_connection_is_not_blamed_on_the_gil(own_server, caplog):
    async def main():
        async with connected(own_server.url) as client:
            lock = await held(client, lease=3)
            with suspended(own_server):
                await aeventually(lambda: lock.remaining() < 0.7)
            await aeventually(lambda: rescue_warnings(caplog))
            await lock.release()

    asyncio.run(main())
    assert all("slow server" in each and "GIL" not in each for each in rescue_warnings(caplog))


@pytest.mark.parametrize("calls", [1, 4])
def test_calls_that_keep_the_gil_are_blamed(own_server, caplog, calls):
    async def main():
        async with connected(own_server.url) as client:
            lock = await held(client)
            for _ in range(calls):
                keep_gil(0.8 * LEASE)
                await asyncio.sleep(0)
            await lock.release()
            await aeventually(lambda: rescue_warnings(caplog))

    asyncio.run(main())
    assert all("GIL" in each for each in rescue_warnings(caplog))


def test_an_outage_is_not_reported_as_a_blocked_loop(own_server, caplog):
    async def main():
        async with connected(own_server.url) as client:
            lock = await held(client)
            own_server.stop()
            await aeventually(lambda: lock.remaining() < LEASE / 2 + 0.1)
            while lock.is_locked():
                time.sleep(0.15)
                await asyncio.sleep(0.01)

    asyncio.run(main())
    assert "was lost" in caplog.text and "watchdog thread renewed" not in caplog.text


def test_a_rescue_without_a_lock_connection_blames_nothing(own_server, monkeypatch, caplog):
    async def time_out(*_):
        raise redis.TimeoutError

    async def main():
        async with connected(own_server.url) as client:
            lock = await held(client)
            monkeypatch.setattr(DirectRoute, "after_handshake", time_out)
            own_server.admin().client_kill_filter(user="default", skipme=True)
            await aeventually(lambda: "the lock connection was down" in caplog.text)
            monkeypatch.undo()
            await lock.release()

    asyncio.run(main())
    assert "too slow" not in caplog.text
