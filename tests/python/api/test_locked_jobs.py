"""`locked` above other decorators, with Enum members, and on a schedule."""

import asyncio
import collections
import contextlib
import enum
import functools
import inspect
import signal
import time
from datetime import timedelta

import pytest
import redis
from support.exclusion import assert_exclusive
from support.forms import done
from support.programs import start
from support.waiting import aeventually, eventually

from aioredlock_c import LockLostError, LockNotAcquiredError, stats, sync, testing

pytestmark = pytest.mark.portable

HOUR = 3600


@pytest.fixture
def client(any_server):
    with redis.Redis(port=any_server.port, decode_responses=True) as client:
        yield client


@pytest.fixture
def marker(any_server, key):
    yield f"{key}:arl-at-least"
    any_server.admin().delete(f"{key}:arl-at-least")


def job(form, client, key, function, **options):
    async def coroutine():
        return await done(function())

    return form.locked(client, key, **options)(function if form.threaded else coroutine)


# ---- above another decorator ----


def supplying(*first, **supplied):
    def decorate(function):
        @functools.wraps(function)
        def wrapper(*args, retries=0, **kwargs):
            return function(*first, *args, **supplied, **kwargs)

        return wrapper

    return decorate


@pytest.mark.parametrize(
    "call",
    [lambda each: each(7, 100), lambda each: each(amount=1, account=7), lambda each: each(7, 1, retries=3)],
)
def test_only_the_fields_of_the_key_are_bound(client, key, call, caplog):
    @sync.locked(client, key + ":{account}:{currency}")
    @supplying(session=object())
    def withdraw(account, amount, session, currency="EUR"):
        return client.keys(f"{key}*")

    assert call(withdraw) == [f"{key}:7:EUR"] and not caplog.records
    assert inspect.getfullargspec(withdraw).varargs  # Celery checks a task's arguments against this


def test_an_inserted_argument_needs_a_key_function(client, key, caplog):
    @supplying(object())
    def withdraw(session, account, amount=0):
        return client.keys(f"{key}*")

    with pytest.raises(TypeError, match="needs the argument 'account'.* use a function as key"):
        sync.locked(client, key + "{account}")(withdraw)(7)
    assert sync.locked(client, key + "{account}")(withdraw)(account=7) == [f"{key}7"]
    assert sync.locked(client, lambda account: f"{key}{account}")(withdraw)(7) == [f"{key}7"]
    assert not caplog.records


def test_positions_that_may_be_shifted_are_logged_once(client, key, caplog):
    @sync.locked(client, key + "{account}")
    @supplying(object())
    def withdraw(session, account, amount): ...

    withdraw(7, 100), withdraw(7, 100)
    assert ["use a function as key" in message for message in caplog.messages] == [True]


def test_a_wrong_call_of_a_plain_function_fails_even_if_it_would_be_skipped(client, key):
    with sync.Lock(client, key), pytest.raises(TypeError, match="missing"):
        sync.locked(client, key, skip=True)(lambda account: None)()


# ---- Enum members ----


def test_a_str_enum_keeps_its_name_and_is_logged_once(client, key, caplog):
    shop = enum.Enum("Shop", {"EU": "eu"}, type=str).EU
    names = sync.locked(client, key + "{shop}")(lambda shop: client.keys(f"{key}*"))
    assert names(shop) == names(shop) == [f"{key}{shop}"]
    assert ["{shop.value}" in message for message in caplog.messages] == [True]
    caplog.clear()
    assert sync.Semaphore(client, shop, 1).name == sync.Semaphore(client, shop, 1).name == f"{shop}"
    assert ["name=member.value" in message for message in caplog.messages] == [True]


def test_other_members_are_not_logged(client, key, caplog):
    for kind in enum.Enum, enum.IntEnum, getattr(enum, "StrEnum", enum.Enum):
        sync.locked(client, key + "{shop}")(lambda shop: None)(kind("Shop", ["EU"]).EU)
    sync.locked(client, key + "{shop.value}")(lambda shop: None)(enum.Enum("Shop", {"EU": "eu"}, type=str).EU)
    assert not caplog.records


# ---- at_least ----


@pytest.mark.parametrize("fails", [False, True])
def test_a_short_job_keeps_the_next_call_out(form, key, marker, fails, caplog):
    async def main(client):
        runs = []
        first = job(form, client, key, lambda: runs.append(1) or 1 / (not fails), at_least=timedelta(hours=1))
        with pytest.raises(ZeroDivisionError) if fails else contextlib.nullcontext():
            await done(first())
        assert not form.admin.exists(key) and HOUR - 60 < form.admin.ttl(marker) <= HOUR
        for each in client, form.client():
            assert await done(job(form, each, key, runs.clear, at_least=1, skip=True, default="no")()) == "no"
        patient = job(form, client, key, runs.clear, at_least=1, skip=True, blocking_timeout=2 * HOUR)
        assert await done(patient()) is None
        with pytest.raises(LockNotAcquiredError, match="at_least=1 s ago"):
            await done(job(form, client, key, runs.clear, at_least=1, blocking_timeout=0.05)())
        assert runs == [1] and form.admin.ttl(marker) > HOUR - 60
        assert stats(client)["held_now"] == stats(client)["lost"] == 0 and not caplog.records

    form.run(main)


@pytest.mark.mutual_exclusion
def test_a_longer_job_stays_protected_and_a_skipped_call_begins_no_interval(form, key, marker, client):
    def work():
        eventually(lambda: not client.exists(marker))
        assert_exclusive(sync.locked(client, key, skip=True, at_least=HOUR)(lambda: "ran")() is None)
        return client.exists(marker)

    async def main(own):
        assert await done(job(form, own, key, work, at_least=0.1)()) == 0

    form.run(main)


@pytest.mark.wall_clock
@pytest.mark.parametrize("options", [{}, {"timeout": 5}])
def test_a_waiting_call_starts_after_the_interval_with_its_whole_timeout(form, key, marker, options):
    async def main(client):
        work = job(form, client, key, lambda: form.admin.pttl(key), at_least=0.5, **options)
        began = time.monotonic()
        ttls = await done(work()), await done(work())
        assert time.monotonic() - began > 0.49 and ttls[1] > 4600

    form.run(main)


def test_a_call_that_does_not_start_begins_no_interval(aio, key, marker):
    async def main(client):
        work = job(aio, client, key, pytest.fail, at_least=HOUR, lease=0.3)
        for end in "cancel", "lose":
            other = aio.Lock(aio.client(), marker)
            await other.acquire()
            call = asyncio.create_task(work())
            await aeventually(lambda: stats(client)["queued_now"])
            call.cancel() if end == "cancel" else aio.admin.delete(key)
            await aeventually(lambda: stats(client)["held_now"] == 0)
            await other.release()
            with pytest.raises(asyncio.CancelledError if end == "cancel" else LockLostError):
                await call
            await aeventually(lambda: not aio.admin.exists(key, marker))

    aio.run(main)


def test_the_interval_follows_the_fake_clock():
    with testing.server() as server:
        work = sync.locked(None, lambda: b"\xff", skip=True, at_least=HOUR)(lambda: "ran")
        assert [work(), work()] == ["ran", None]
        server.pass_time_sync(HOUR + 1)
        assert work() == "ran"


def test_bad_values_of_at_least(client):
    for options, error in [
        ({"at_least": -1}, ValueError),
        ({"at_least": 0.001}, ValueError),
        ({"at_least": float("inf")}, ValueError),
        ({"at_least": "5"}, TypeError),
        ({"at_least": True}, TypeError),
        ({"at_least": 5, "timeout": 5}, ValueError),
    ]:
        with pytest.raises(error, match="at_least"):
            sync.locked(client, "job", **options)
    for options in {"at_least": 0}, {"at_least": 5, "timeout": 1, "skip": True}:
        sync.locked(client, "job", **options)


SCHEDULER = """
import asyncio, os, signal, sys, redis, redis.asyncio
import aioredlock_c
from aioredlock_c import sync

port, key, form, at_least = int(sys.argv[1]), sys.argv[2], sys.argv[3], float(sys.argv[4])

def work(tick):
    if tick == "die":
        os.kill(os.getpid(), signal.SIGKILL)
    return "ran"

async def async_work(tick):
    return work(tick)

async def main():
    options = dict(skip=True, default="skipped", at_least=at_least, lease=0.5)
    in_thread = sync.locked(redis.Redis(port=port), key, **options)(work)
    in_task = aioredlock_c.locked(redis.asyncio.Redis(port=port), key, **options)(async_work)
    print("ready", flush=True)
    while tick := (await asyncio.to_thread(sys.stdin.readline)).strip():
        print(in_thread(tick) if form == "sync" else await in_task(tick), flush=True)

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.mutual_exclusion
def test_four_processes_run_each_tick_exactly_once(any_server, client, key, marker):
    def tick(hosts):
        for host in hosts:
            print("tick", file=host.stdin, flush=True)
        return [host.stdout.readline().strip() for host in hosts]

    with contextlib.ExitStack() as stack:
        hosts = [
            stack.enter_context(start(SCHEDULER, any_server.port, key, form, 3, flags=()))
            for form in ("sync", "asyncio") * 2
        ]
        assert [host.stdout.readline() for host in hosts] == ["ready\n"] * 4
        for together in 4, 1, 2:  # the clocks of the others are late
            results = [
                each for first in range(0, 4, together) for each in tick(hosts[first : first + together])
            ]
            assert collections.Counter(results) == {"ran": 1, "skipped": 3}
            eventually(lambda: not client.exists(marker))


@pytest.mark.slow
@pytest.mark.parametrize("form", ["sync", "asyncio"])
def test_the_interval_outlives_a_killed_process(any_server, client, key, marker, form):
    with start(SCHEDULER, any_server.port, key, form, HOUR, flags=()) as host:
        host.communicate("die\n")
    assert host.returncode == -signal.SIGKILL
    eventually(lambda: not client.exists(key))
    assert sync.locked(client, key, skip=True, at_least=1)(lambda: "ran")() is None
