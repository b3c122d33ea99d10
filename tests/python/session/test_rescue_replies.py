"""The rescue thread renews a lease only after a valid reply for that lease, and does not wait forever."""

import asyncio
import time

import pytest
from support import fixtures
from support.exclusion import assert_exclusive
from support.gil import needs_gil
from support.protected import end_grace_period
from support.proxy import Proxy
from support.rescues import LEASE, STALL, connected, held
from support.scripted_server import GOOD, Pause, ScriptedServer
from support.waiting import HANG_TIMEOUT, aeventually, eventually

from aioredlock_c import Lock, protect_locks

pytestmark = [needs_gil, pytest.mark.slow, pytest.mark.wall_clock]
own_server = fixtures.own_server


@pytest.fixture(autouse=True)
def _no_renewals_by_the_watchdog_thread(monkeypatch):
    """A blocked loop then causes a rescue, while the test's servers and proxies still get the GIL."""
    monkeypatch.setattr("aioredlock_c._session.watchdog.renew_while_blocked", lambda _: asyncio.sleep(0.05))


def test_an_invalid_reply_after_a_positive_one():
    def script(asked):
        is_invalid = asked.verb == "RENEW" and asked.words[3] != server.of("RENEW")[0].words[3]
        return b"?\r\n" if is_invalid else GOOD[asked.verb]

    async def main():
        async with connected(f"redis://{server.host}:{server.port}") as client:
            locks = {name: await held(client, name.decode()) for name in (b"a", b"b")}
            time.sleep(LEASE)
            renewed = locks.pop(server.of("RENEW")[0].words[3])
            assert_exclusive(not any(lock.is_locked() for lock in locks.values()))
            assert renewed.is_locked()

    with ScriptedServer(script) as server:
        asyncio.run(main())


def test_a_connection_without_a_reply_is_replaced():
    def script(asked):
        return None if [asked] == server.of("RENEW") else GOOD[asked.verb]

    async def main():
        async with connected(f"redis://{server.host}:{server.port}") as client:
            lock = await held(client, lease=10)
            eventually(lambda: server.of("RENEW"), HANG_TIMEOUT)
            eventually(lambda: lock.remaining() > 5, what="the rescue was not repeated")

    with ScriptedServer(script) as server:
        asyncio.run(main())


def test_a_late_reply_does_not_renew_the_next_hold_of_the_key():
    """The release frees the key and the token, so under a sanitizer this also shows that the rescue has copies."""

    def script(asked):
        return [Pause(1), GOOD["RENEW"]] if asked.verb == "RENEW" else GOOD[asked.verb]

    async def main():
        async with connected(f"redis://{server.host}:{server.port}") as client:
            first, second = await held(client, lease=4), Lock(client, "job", timeout=2)
            eventually(lambda: server.of("RENEW"))
            connections = server.live
            await first.release()
            assert await second.acquire()
            await aeventually(lambda: server.live < connections)
            assert_exclusive(second.remaining() <= 2)

    with ScriptedServer(script) as server:
        asyncio.run(main())


def test_the_reply_for_one_timed_lock_does_not_count_for_the_next(own_server):
    async def main():
        async with connected(own_server.url) as client:
            protect_locks(client, replicas=0, grace=LEASE)
            locks = [await held(client, name, lease=None, timeout=60) for name in "abc"]
            own_server.admin().delete("b")
            time.sleep(STALL)
            assert_exclusive(not locks[1].is_locked())
            assert locks[0].is_locked() and locks[2].is_locked()

    end_grace_period(own_server)
    asyncio.run(main())


def test_a_protected_lease_needs_the_reply_about_the_term(own_server):
    async def main():
        async with connected(proxy.url) as client:
            protect_locks(client, replicas=0, grace=LEASE)
            lock = await held(client, lease=None, timeout=60)
            # The proxy takes the script that reads the term for a release, and passes on the reply before it.
            cuts = [proxy.cut_at("RELEASE", 0, fin=True) for _ in range(100)]
            time.sleep(LEASE)
            assert_exclusive(not lock.is_locked())
            assert cuts[0].done.is_set()

    end_grace_period(own_server)
    with Proxy(own_server.host, own_server.port) as proxy:
        asyncio.run(main())
