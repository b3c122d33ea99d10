"""The exception of a signal handler always reaches the application, and no other exception is taken for one."""

import contextlib
import http
import itertools
import signal
import sys

import pytest
from support.waiting import eventually

from aioredlock_c import LockError, LockNotAcquiredError, sync


class Overriding(sync.Lock):
    def release(self):
        super().release()


@contextlib.contextmanager
def handler_that_raises(error, uninstalls=False):
    def handler(*_):
        if uninstalls:
            signal.signal(signal.SIGUSR1, signal.SIG_IGN)
        raise error

    previous = signal.signal(signal.SIGUSR1, handler)
    try:
        yield
    finally:
        sys.setprofile(None)
        signal.signal(signal.SIGUSR1, previous)


def signal_at_call(number, sent):
    """Send the signal when this thread has called that many functions of the package, and note that in `sent`."""
    calls = itertools.count()

    def profile(frame, event, _):
        is_ours = frame.f_globals.get("__name__", "").startswith("aioredlock_c")
        # Python discards the exceptions of a finalizer, and of a generator that is being closed.
        may_raise = frame.f_code.co_name not in ("__del__", "<genexpr>")
        if event == "call" and is_ours and may_raise and next(calls) == number:
            sent.append(number)
            signal.raise_signal(signal.SIGUSR1)

    sys.setprofile(profile)


@pytest.mark.parametrize(
    ("kind", "uninstalls"), [(sync.Lock, False), (sync.Lock, True), (Overriding, False), (sync.RLock, True)]
)
def test_a_lock_error_at_any_point_of_an_exit(any_server, key, kind, uninstalls):
    """The block fails too, so an error of the release itself would only be logged."""
    admin = any_server.admin()
    for number in itertools.count():
        error, sent = LockError("from the handler"), []
        lock = kind(admin, key, lease=600)
        with pytest.raises((LockError, KeyError)) as caught, handler_that_raises(error, uninstalls), lock:
            signal_at_call(number, sent)
            raise KeyError
        eventually(lambda: not admin.exists(key))
        if not sent:
            break
        assert caught.value is error, number
    assert number > 5


def test_skip_does_not_hide_the_error_of_a_handler(any_server, key):
    job, events = sync.locked(any_server.admin(), key, skip=True)(lambda: None), itertools.count()
    with handler_that_raises(LockNotAcquiredError("from the handler")):
        stop = sync.watch_locks(lambda event: next(events) or signal.raise_signal(signal.SIGUSR1))
        try:
            with pytest.raises(LockNotAcquiredError, match="from the handler"):
                job()
        finally:
            stop()


def test_the_error_of_an_enum_is_not_taken_for_that_of_a_handler(any_server, key, caplog):
    stop = sync.watch_locks(lambda event: http.HTTPStatus(0))
    try:
        with sync.Lock(any_server.admin(), key):
            pass
    finally:
        stop()
    eventually(lambda: "not a valid HTTPStatus" in caplog.text)
