"""Error messages give the values involved and a remedy, and never the repr of an arbitrary argument."""

import gc
import socket
import threading

import pytest
import redis
from support.forms import done
from support.waiting import aeventually, eventually

from aioredlock_c import (
    Lock,
    LockError,
    LockLostError,
    LockNotAcquiredError,
    Redisson,
    label_locks,
    protect_locks,
    stats,
    sync,
    testing,
)

pytestmark = pytest.mark.portable

LONGER = "Increase blocking_timeout to wait longer"


@pytest.fixture
def locks():
    with testing.server() as server:
        yield server


async def not_acquired(form, lock):
    with pytest.raises(LockNotAcquiredError) as caught:
        async with form.block(lock):
            pass
    return str(caught.value)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"blocking_timeout": 5.0}, f" within 5 s: somebody else has it. {LONGER}"),
        ({"blocking_timeout": 0.25}, f" within 0.25 s: somebody else has it. {LONGER}"),
        ({"blocking_timeout": 0}, " in a single non-blocking attempt: somebody else has it"),
    ],
)
def test_not_acquired_says_how_long_it_waited(form, locks, options, text):
    async def main(client):
        locks.take("job")
        for kind in form.Lock, form.RLock:
            assert (
                await not_acquired(form, kind(client, "job", **options))
                == f"lock 'job' was not acquired{text}"
            )

    form.run(main)


def test_not_acquired_names_no_limit_that_a_subclass_has_ignored(form, locks):
    class Impatient(form.Lock):
        def acquire(self):
            return super().acquire(blocking=False)

    async def main(client):
        locks.take("job")
        text = await not_acquired(form, Impatient(client, "job"))
        assert text == "lock 'job' was not acquired: somebody else has it"

    form.run(main)


@pytest.mark.parametrize(("limit", "permits"), [(1, "its only permit is"), (3, "all 3 permits are")])
def test_a_semaphore_says_how_many_permits_it_has(form, locks, limit, permits):
    async def main(client):
        for number in range(1, limit + 1):
            locks.take(f"api:permit-{number}")
        assert await not_acquired(form, form.Semaphore(client, "api", limit, blocking_timeout=2)) == (
            f"semaphore 'api' was not acquired within 2 s: {permits} held by somebody else. {LONGER}"
        )

    form.run(main)


def test_redisson_names_its_retry_count(run, locks):
    async def main():
        locks.take("job")
        with pytest.raises(LockNotAcquiredError) as caught:
            async with Redisson(None, key="job", retry_count=3, required=True):
                pass
        assert str(caught.value) == (
            "lock 'job' was not acquired with retry_count=3: somebody else has it. Set blocking_timeout to wait longer"
        )

    run(main)


def test_a_loss_gives_the_length_of_the_lease(run, locks):
    async def main():
        timed, renewed = Lock(None, "timed", timeout=30), Lock(None, "renewed", lease=7.5)
        assert await timed.acquire() and await renewed.acquire()
        locks.down()
        await locks.pass_time(31)
        with pytest.raises(
            LockLostError, match=r"its timeout\. Increase timeout=30, call extend.*omit timeout"
        ):
            timed.ensure_held()
        with pytest.raises(
            LockLostError, match=r"lease expired .* a suspended process .* use a lease longer than 7\.5 s$"
        ):
            renewed.ensure_held()

    run(main)


def test_not_held_lists_the_causes(form, locks):
    async def main(client):
        lock = form.Lock(client, "job", timeout=30)
        for call in lock.release, lock.ensure_held, lock.reacquire:
            with pytest.raises(
                LockError, match=r"^lock 'job' is not held: it was not acquired, .* another thread"
            ):
                await done(call())

    form.run(main)


def test_invalid_arguments_give_the_value_or_the_remedy(locks):
    with pytest.raises(ValueError, match=r"retry_count must not be negative, not -2$"):
        Redisson(None, key="job", retry_count=-2)
    with pytest.raises(ValueError, match=r"greater than sleeptime_h \(0\.5 > 0\.25\)$"):
        Redisson(None, key="job", sleeptime_l=0.5, sleeptime_h=0.25)
    with pytest.raises(ValueError, match=r"host:pid:label has 10\d\d bytes, and the limit is \d+$"):
        label_locks("x" * 1000)
    with pytest.raises(TypeError, match="not 'cancel', which needs asyncio"):
        sync.Lock(None, "job", on_lost="cancel")


def test_a_misplaced_url_is_described_by_its_type():
    url, client = "redis://:sesame@localhost", redis.Redis()
    for mistake, text in [
        (lambda: Lock(url, "job"), r"not str \(for a URL, pass redis\.asyncio\.from_url\(url\)\)"),
        (lambda: sync.Lock(client, "job", on_lost=url), "on_lost must be a callable or None, not str$"),
        (lambda: sync.RLock(client, "job").acquire(blocking=url), "blocking must be True or False, not str:"),
    ]:
        with pytest.raises(TypeError, match=text) as caught:
            mistake()
        assert "sesame" not in str(caught.value)


@pytest.mark.parametrize(
    "create",
    [
        lambda form, client: form.Lock(client, "job"),
        lambda form, client: form.RLock(client, "job"),
        lambda form, client: form.MultiLock(client, ["job"]),
        lambda form, client: form.ReadWriteLock(client, "job"),
        lambda form, client: form.Semaphore(client, "job", 2),
        lambda form, client: form.locked(client, "job"),
    ],
    ids=["Lock", "RLock", "MultiLock", "ReadWriteLock", "Semaphore", "locked"],
)
def test_a_class_in_place_of_a_client_names_the_right_form(form, create):
    expected = "a synchronous" if form.threaded else "an asyncio"
    with pytest.raises(TypeError, match=f"^redis must be {expected} client, not the class Redis itself"):
        create(form, redis.Redis)


@pytest.mark.parametrize("wrong", [redis.Redis, "redis://:sesame@cache", None], ids=["class", "URL", "None"])
@pytest.mark.parametrize(
    "call", [stats, lambda each: protect_locks(each, replicas=0)], ids=["stats", "protect"]
)
def test_a_function_for_both_forms_names_both(call, wrong):
    with pytest.raises(TypeError, match="^redis must be a synchronous or an asyncio client") as caught:
        call(wrong)
    assert "sesame" not in str(caught.value)


@pytest.mark.parametrize("is_permanent", [True, False], ids=["wrong password", "single attempts"])
def test_a_lock_that_has_given_up_is_not_said_to_be_trying(form, caplog, monkeypatch, is_permanent):
    monkeypatch.setattr("aioredlock_c._session.outage.LOG_THRESHOLD", 0)

    async def main(_):
        settings = (
            {"username": "nobody", "password": "wrong"} if is_permanent else {"port": port, "retry": None}
        )
        lock = form.Lock(form.client(host="127.0.0.1", **settings), "job", blocking=is_permanent)
        with pytest.raises(redis.AuthenticationError if is_permanent else redis.ConnectionError):
            await done(lock.acquire())
        await aeventually(lambda: "could not connect to the lock server" in caplog.text)
        assert "still trying" not in caplog.text

    with socket.socket() as closed:  # bound without listening, so it refuses connections
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        form.run(main)


def test_a_thread_that_exits_with_its_lock_is_not_told_to_keep_a_reference(any_server, key):
    client = any_server.admin()
    lock = sync.Lock(client, key)
    with pytest.warns(ResourceWarning, match="before the thread that has acquired it exits") as warned:
        thread = threading.Thread(target=lock.acquire)
        thread.start()
        thread.join()
        eventually(lambda: len(warned) and not client.exists(key))
    assert "Keep a reference" not in str(warned[0].message)


@pytest.mark.parametrize(
    "create", [sync.RLock, lambda *given: sync.Lock(*given, thread_local=False)], ids=["RLock", "shared Lock"]
)
def test_a_lock_that_outlives_its_thread_needs_a_reference(any_server, key, create):
    client = any_server.admin()
    with pytest.warns(ResourceWarning, match="Keep a reference") as warned:
        create(client, key).acquire()
        eventually(lambda: gc.collect() is not None and len(warned) and not client.exists(key))
