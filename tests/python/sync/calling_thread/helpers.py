"""Replies of the scripted server, and a way to stop the I/O thread in the middle of a step."""

import threading

from support.turns import PATIENCE

from aioredlock_c._session.session import Session
from aioredlock_c.sync import Lock

OK, TAKEN = b"+OK\r\n", b"$-1\r\n"  # the replies to an attempt
OFFER = b">3\r\n$7\r\nmessage\r\n$5\r\narl:1\r\n$15\r\n- arl-offer:x 1\r\n"  # a push
ATTEMPTS = 200  # repetitions, to catch a calling thread within its 20 ms on a busy machine


def try_once(connection, name):
    """Make one non-blocking attempt, and return whether it succeeded. The key is left to expire."""
    return Lock(connection.client, name, timeout=600).acquire(blocking=False)


class Stop:
    """Blocks the first thread that calls it, until the `with` block ends."""

    def __init__(self):
        self._reached, self._resumed = threading.Event(), threading.Event()

    def __call__(self):
        if not self._reached.is_set():
            self._reached.set()
            self._resumed.wait(PATIENCE)

    def __enter__(self):
        assert self._reached.wait(PATIENCE)

    def __exit__(self, *_):
        self._resumed.set()


def stop_before(monkeypatch, method):
    """Return a `Stop` at the beginning of a method of Session."""
    stop, original = Stop(), getattr(Session, method)
    monkeypatch.setattr(Session, method, lambda *args, **kwargs: stop() or original(*args, **kwargs))
    return stop
