"""The server sends an error in place of each reply, or pushes before it, while other acquires overlap (rule 12)."""

import asyncio
import contextlib
import functools
import random

import pytest
import redis
from support import fixtures
from support.attempts import Attempts, reconnect_at_once
from support.exclusion import assert_exclusive
from support.losing import LONG_LEASE
from support.protected import end_grace_period
from support.proxied import proxy_before, via
from support.seed import SEED
from support.waiting import aeventually, iterations

from aioredlock_c import Lock, _core, protect_locks
from aioredlock_c._transport.resp import packed

module_server = fixtures.module_server
pytestmark = pytest.mark.usefixtures("no_wrong_receipt")

ERRORS = (
    "OOM command not allowed when used memory > 'maxmemory'.",
    "NOPERM this user has no permissions to access one of the channels used as arguments",
    "LOADING Redis is loading the dataset in memory",
    "READONLY You can't write against a read only replica.",
    "NOSCRIPT No matching script. Please use EVAL.",
    "ERR an error that no client knows",
)
ARRAY = packed("message", "arl:1", "x")  # a message as Kvrocks sends it, even in RESP3
PUSHES = {"message": b">" + ARRAY[1:], "array": ARRAY, "other": b">2\r\n$10\r\ninvalidate\r\n_\r\n"}
USERS = {"queueing": "+@all", "polling": "+@all -@list"}  # both subscribe


async def wait_renew_and_release(client, attempts, proxy):
    lock = Lock(client, attempts.lock().name, lease=LONG_LEASE, sleep=0.005, thread_local=False)
    attempts.take(lock)
    waiter = asyncio.ensure_future(lock.acquire())
    await aeventually(
        lambda: waiter.done() or sum(lock.name.encode() in each.words for each in proxy.requests) > 1
    )
    waiter.cancel()
    with contextlib.suppress(asyncio.CancelledError, redis.RedisError):
        assert_exclusive(not await waiter)
    with contextlib.suppress(redis.RedisError):
        async with attempts.lock() as held:
            await held.reacquire()


async def trial(server, proxy, is_protected, errors, **options):
    """Use a new client while `errors` replace its commands. Return the verbs of its commands."""
    async with via(proxy, **options) as client:
        if is_protected:
            protect_locks(client, replicas=0, grace=LONG_LEASE)
        attempts = Attempts(client, server)
        proxy.requests, proxy.errors = [], errors
        # The reply to the first attempt is withheld, so that the others are written before any later reply arrives.
        proxy.hold_replies_at = "TRY"
        first = asyncio.gather(attempts.taken(), return_exceptions=True)
        await aeventually(lambda: first.done() or proxy.hold_replies)
        proxy.hold_replies_at = None
        others = asyncio.gather(attempts.burst(), wait_renew_and_release(client, attempts, proxy))
        await iterations(10)
        proxy.hold_replies = False
        for result in [*await first, *(await others)[0]]:
            assert isinstance(result, bool | redis.RedisError | None), result
        verbs, proxy.errors = [each.verb for each in proxy.requests], {}
        await attempts.assert_client_works()
        _core._session_of(client.connection_pool)._close()  # without the wait for repeated releases
    await aeventually(lambda: not proxy.live)
    return verbs


@pytest.mark.seeded
@pytest.mark.mutual_exclusion
@pytest.mark.usefixtures("no_concurrent_attempts")
@pytest.mark.parametrize(
    ("is_protected", "error"),
    [
        pytest.param(False, ERRORS[0], id="OOM"),
        pytest.param(True, None, id="protected", marks=pytest.mark.slow),
        *(pytest.param(False, each, id=each.split()[0], marks=pytest.mark.slow) for each in ERRORS[1:]),
    ],
)
def test_an_error_in_place_of_each_command(run, module_server, monkeypatch, is_protected, error):
    """Without an `error`, one is drawn for each command."""
    reconnect_at_once(monkeypatch)
    if is_protected:
        end_grace_period(module_server)
        end_grace_period(module_server, "arl-term")  # the client uses this key if NOPERM refuses the other
    generator = random.Random(SEED)
    with proxy_before(module_server) as proxy:
        verbs = run(lambda: trial(module_server, proxy, is_protected, {}))
        assert {"CLIENT", "PROBE", "HELLO", "SUBSCRIBE", "TRY", "JOIN", "RENEW", "LEAVE"} <= {*verbs}
        unused = 0
        for index, verb in enumerate(verbs):
            errors = {index: error or generator.choice(ERRORS)}
            print(verb, errors)  # shown after a failure
            run(functools.partial(trial, module_server, proxy, is_protected, errors))
            unused += len(errors)
        assert unused < len(verbs) / 2  # the number of commands depends on how they are batched


@pytest.mark.mutual_exclusion
@pytest.mark.usefixtures("no_concurrent_attempts")
@pytest.mark.parametrize("count", [1, *(pytest.param(each, marks=pytest.mark.slow) for each in (2, 3))])
@pytest.mark.parametrize("kind", ["message", "array", pytest.param("other", marks=pytest.mark.slow)])
@pytest.mark.parametrize("user", ["polling", pytest.param("queueing", marks=pytest.mark.slow)])
def test_pushes_before_each_reply_of_a_new_connection(run, module_server, monkeypatch, user, kind, count):
    """The client library reads the replies before the probe, when nothing is subscribed yet."""
    reconnect_at_once(monkeypatch)
    module_server.admin().execute_command("ACL SETUSER", user, *f"on >sesame ~* &* {USERS[user]}".split())
    with proxy_before(module_server) as proxy:
        use_client = functools.partial(
            trial, module_server, proxy, False, {}, username=user, password="sesame"
        )
        verbs = run(use_client)
        assert "SUBSCRIBE" in verbs and ("JOIN" in verbs) == (user == "queueing")
        first_attempt = verbs.index("TRY")
        for index in range(verbs.index("PROBE"), first_attempt + 2):
            print(index, verbs[index])  # shown after a failure
            proxy.opened, proxy.pushes = 0, {index: count * PUSHES[kind]}
            run(use_client)
            ends_connection = kind == "array" and index >= first_attempt
            assert not proxy.pushes and proxy.opened == 1 + ends_connection
