"""Values that look right and would be misread: text in a flag warns, and a NumPy duration is refused."""

import types

import pytest
import redis.asyncio
from support.forms import done, in_form

from aioredlock_c import Redisson, Relay, _arguments, protect_locks, testing
from aioredlock_c.holders import Holders

REENTRANT_FLAGS = ["raise_on_release_error", "yield_to_pollers"]
SEMAPHORE_FLAGS = ["blocking", "renew", "raise_on_release_error", "thread_local"]
FLAGS = {
    "Lock": [*SEMAPHORE_FLAGS, "yield_to_pollers"],
    "locked": [*SEMAPHORE_FLAGS, "yield_to_pollers"],
    "Semaphore": SEMAPHORE_FLAGS,
    **dict.fromkeys(["RLock", "MultiLock", "ReadWriteLock"], REENTRANT_FLAGS),
}
REENTRANT_DURATIONS = ["lease", "blocking_timeout", "at_most", "stall_limit"]
LOCK_DURATIONS = [*REENTRANT_DURATIONS, "timeout", "sleep"]
DURATIONS = {
    **dict.fromkeys(["Lock", "Semaphore"], LOCK_DURATIONS),
    "locked": [*LOCK_DURATIONS, "at_least"],
    **dict.fromkeys(["RLock", "MultiLock", "ReadWriteLock"], REENTRANT_DURATIONS),
}


def create(form, kind, **options):
    arguments = {"Semaphore": ["job", 2], "MultiLock": [["job"]]}.get(kind, ["job"])
    return getattr(form, kind)(None, *arguments, **options)


@pytest.fixture
def locks():
    with testing.server() as server:
        yield server


# ---- text in a flag ----


@pytest.fixture
def warned(caplog, monkeypatch):
    """Return the arguments that were warned of since the previous call."""
    monkeypatch.setattr(_arguments, "_text_flags", set())

    def take():
        names = [text.split()[0] for text in caplog.messages if " is text, " in text]
        caplog.clear()
        return names

    return take


@pytest.mark.parametrize("kind", FLAGS)
def test_text_in_a_constructor_warns_once(form, locks, warned, kind):
    for name in FLAGS[kind]:
        for value in True, False, 0, 1, None:
            create(form, kind, **{name: value})
        assert warned() == []
        for _ in range(3):
            create(form, kind, **{name: "false"})
        assert warned() == [name]


@pytest.mark.parametrize(("text", "meaning"), [("false", True), (b"0", True), ("true", True), ("", False)])
def test_text_keeps_its_meaning(form, locks, warned, caplog, text, meaning):
    lock = create(form, "Lock", blocking=text)
    assert lock.blocking is meaning
    assert f"is read as {meaning}" in caplog.text and f"{__file__}:" in caplog.messages[0]
    lock.raise_on_release_error = text
    assert lock.raise_on_release_error is meaning
    assert warned() == ["blocking", "raise_on_release_error"]


def test_renew_warns_beside_a_lease(form, locks, warned):
    assert create(form, "Lock", lease=5, renew="false").timeout == 5
    assert warned() == ["renew"]


@in_form
async def test_text_in_a_method(form, locks, warned):
    for kind in "Semaphore", "Lock":
        lock = create(form, kind, timeout=100)
        assert await done(lock.acquire(blocking="false"))
        assert warned() == ["blocking"]
        if kind == "Lock":
            assert await done(lock.extend(50, replace_ttl="false")) and lock.remaining() < 101
            assert warned() == ["replace_ttl"]
        await done(lock.release())


@in_form
async def test_a_decorated_function_does_not_warn_again(form, locks, warned):
    function = create(form, "locked", blocking="false")(form.function(lambda: locks.holds("job")))
    assert await done(function())
    assert warned() == ["blocking"]


def test_the_other_flags(run, locks, warned):
    async def main():
        lock = Redisson(None, key="job", required="no", yield_to_pollers="no")
        assert await lock.acquire(blocking="no")
        await lock.release()
        Relay(done, retries="no")
        Holders(redis.asyncio.Redis(port=1), cluster="no")
        locks.take("other", read="no")

    run(main)
    assert warned() == ["required", "yield_to_pollers", "blocking", "retries", "cluster", "read"]


# ---- numpy.timedelta64 ----


class NumpyScalar:
    """Has what the package reads of a NumPy scalar. For a timedelta64, float() gives the count of its unit."""

    def __init__(self, kind):
        self.dtype = types.SimpleNamespace(kind=kind)

    def __float__(self):
        return 900.0


TIMEDELTA64, FLOAT32 = NumpyScalar("m"), NumpyScalar("f")


def refused(name):
    return pytest.raises(TypeError, match=rf"^{name} must be .* not a numpy\.timedelta64")


@pytest.mark.parametrize("kind", DURATIONS)
def test_a_constructor_refuses_a_timedelta64(form, locks, kind):
    for name in DURATIONS[kind]:
        create(form, kind, **{name: FLOAT32})
        with refused(name):
            create(form, kind, **{name: TIMEDELTA64})


def test_redisson_and_protect_locks_refuse_a_timedelta64(locks):
    for name in "ex", "sleeptime_l", "sleeptime_h", "blocking_timeout", "at_most", "stall_limit":
        with refused(name):
            Redisson(None, **{name: TIMEDELTA64})
    with refused("grace"):
        protect_locks(None, replicas=0, grace=TIMEDELTA64)


@in_form
async def test_a_method_refuses_a_timedelta64(form, locks):
    for kind in "Lock", "Semaphore", "RLock":
        with refused("blocking_timeout"):
            await done(create(form, kind).acquire(blocking_timeout=TIMEDELTA64))
    async with form.block(create(form, "Lock", timeout=100)) as lock:
        for method in lock.extend, lock.do_extend:
            with refused("additional_time"):
                await done(method(TIMEDELTA64, False))
        with refused("seconds"):
            lock.ensure_held(TIMEDELTA64)
        with refused("timeout"):
            lock.timeout = TIMEDELTA64
