"""A provider's credentials change while a command is pending, or while the event loop is blocked."""

import asyncio

import pytest
import redis
from support import fixtures
from support.clusters import call
from support.exclusion import assert_owns
from support.waiting import HANG_TIMEOUT, aeventually, eventually, iterations
from transport.test_secrets import Streaming, two_users, users

from aioredlock_c import Lock, stats

own_server = fixtures.own_server


@pytest.mark.mutual_exclusion
def test_the_reply_to_new_credentials_does_not_grant_a_pending_attempt(run, own_server):
    """The server replies OK to AUTH, as it does to a successful SET."""
    provider = Streaming()

    async def main(client):
        async with Lock(client, "job"):  # opens the lock connection
            pass
        call(own_server, "SET", "job", "another holder")
        call(own_server, "CLIENT PAUSE", 60_000, "WRITE")
        attempt = asyncio.ensure_future(Lock(client, "job").acquire(blocking=False))
        await aeventually(lambda: any("b" in each["flags"] for each in own_server.admin().client_list()))
        await provider.renew()
        await iterations(2)  # the loop sends AUTH
        call(own_server, "CLIENT UNPAUSE")
        assert not await attempt
        await aeventually(lambda: set(users(own_server).values()) == {"second"})
        assert not stats(client)["reconnects"]

    two_users(own_server)
    run(main, own_server, credential_provider=provider, socket_timeout=HANG_TIMEOUT)


@pytest.mark.slow
@pytest.mark.wall_clock
def test_the_watchdog_thread_asks_the_provider_after_a_password_has_expired(run, own_server):
    provider = redis.UsernamePasswordCredentialProvider("app", "former")

    async def main(client):
        async with Lock(client, "job", lease=4) as lock:
            call(own_server, *"ACL SETUSER app <former >current".split())
            provider.password = "current"
            eventually(lambda: stats(client)["standby_renewals"])  # blocks the loop
            assert_owns(lock, call(own_server, "GET", "job"))

    call(own_server, *"ACL SETUSER app on >former ~* &* +@all".split())
    run(main, own_server, credential_provider=provider)
