"""Who may touch a shared socket when: the table in src/python/link.h, and the work that callers leave to the loop."""

import contextlib
import ctypes
import errno
import math
import select
import socket
import sys
import threading
import time

import pytest
import redis
from support import callers, fixtures
from support.programs import run_clean
from support.protected import end_grace_period, suspended
from support.turns import (
    CALLER_TIME,
    PATIENCE,
    Caller,
    Connection,
    Peer,
    has_knock,
    held_loop,
    keeping_gil,
    needs_gil,
    needs_shared_socket,
    on_loop,
    shared_sockets,
    without_finalizers,
)
from support.waiting import eventually

from aioredlock_c import LockLostError
from aioredlock_c._core import _on_wakeup, _skip
from aioredlock_c._holds.attempt import KeyAttempt
from aioredlock_c._portal.call import Call
from aioredlock_c._portal.thread import IOThread, submit
from aioredlock_c._session.session import Session
from aioredlock_c._transport.resp import packed
from aioredlock_c.sync import Lock, Semaphore, protect_locks

pytestmark = [needs_shared_socket, pytest.mark.portable]

OK, TAKEN = b"+OK\r\n", b"$-1\r\n"
OFFER = b">3\r\n$7\r\nmessage\r\n$5\r\narl:1\r\n$15\r\n- arl-offer:x 1\r\n"
ATTEMPTS = 200  # to catch a caller within its 20 ms on a busy machine


@pytest.fixture(autouse=True)
def _without_finalizers():
    with without_finalizers():
        yield


@pytest.fixture
def peer():
    with Peer() as peer:
        yield peer


@pytest.fixture
def connect():
    """Open connections whose replies do not time out."""
    with contextlib.ExitStack() as stack:

        def connect(**address):
            connection = Connection(stack.enter_context(redis.Redis(socket_timeout=60, **address)))
            stack.callback(connection.close)
            return connection

        yield connect


@pytest.fixture
def link(peer, connect):
    return connect(host=peer.host, port=peer.port)


own_server = fixtures.module_server


def try_once(connection, name):
    """Return whether a key was free, and leave it to expire."""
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


# ---- not shared, and free ----


def test_a_caller_leaves_an_unshared_socket_to_the_loop(peer, connect, monkeypatch):
    callers.limit("engine", monkeypatch.setattr)
    link = connect(host=peer.host, port=peer.port)
    with held_loop():
        caller = link.kept_out(try_once, link, "a")
    assert caller.result()


def test_a_caller_needs_no_loop_on_a_free_link(peer, link):
    lock = Lock(link.client, "a", thread_local=False)
    with held_loop():
        peer.answer_early(link, TAKEN)
        assert Caller(lock.acquire, blocking=False).result() is False
        eventually(lambda: not peer.next)
        peer.answer_early(link, OK)
        assert Caller(lock.acquire).result() is True
        eventually(lambda: not peer.next)
        peer.answer_early(link, b":1\r\n")
        Caller(lock.release).result()
    eventually(lambda: [asked.verb for asked in peer.asked[-3:]] == ["TRY", "TRY", "LEAVE"])


def test_the_loop_notices_a_disconnect_after_a_caller_has_left(peer, link):
    with held_loop():
        peer.answer_early(link, TAKEN)
        assert not Caller(try_once, link, "a").result()
    peer.say(b"nonsense\r\n")
    eventually(lambda: peer.live == 0)


def test_the_transport_does_not_read_a_shared_socket(link):
    """It releases the GIL between its `recv` and the parsing, so a caller could parse a later reply first."""
    assert not on_loop(link.session._link.transport.is_reading)


def test_a_slow_reply_reaches_the_operation_on_the_loop(peer, link):
    peer.next.append(None)
    caller = Caller(try_once, link, "a").wait()
    assert caller.handed_over
    peer.say(OK)
    assert caller.result() and peer.keys() == ["a"]


# ---- with a reader thread ----


def with_reader_thread(peer, link, action):
    """Call `action(libc)` on the I/O thread while a caller, which gets no reply and no GIL, sleeps on the socket.

    Yields:
        For each attempt in which the action was called: the caller, the action's result, and the seconds until its end.
    """

    def attempt(name):
        with keeping_gil() as libc:
            began_at = time.monotonic()
            caller = Caller(try_once, link, name)
            assert caller.entered.wait(PATIENCE)
            caught = not caller.left.is_set()
            return caller, caught, caught and action(libc), time.monotonic() - began_at

    for number in range(ATTEMPTS):
        peer.next.append(None)
        caller, caught, result, seconds = on_loop(attempt, f"key-{number}")
        if caught:
            yield caller, result, seconds
        else:
            peer.say(OK)
            caller.result()
        eventually(lambda: not peer.next)
    pytest.fail("no attempt was in time")


@needs_gil
def test_the_loop_leaves_a_reply_to_the_reader_thread(peer, link):
    def reply_and_look(libc):
        before = link.count("bytes_in")
        libc.write(peer.descriptor(), OK, len(OK))
        wake_ups = libc.epoll_wait(shared_sockets(), ctypes.create_string_buffer(16), 1, 1)
        link.session._tick()
        return wake_ups, link.count("bytes_in") - before

    for caller, seen, seconds in with_reader_thread(peer, link, reply_and_look):
        assert caller.result()
        if seconds < CALLER_TIME:
            assert seen == (0, 0)
            break


@needs_gil
def test_the_loop_takes_the_socket_from_a_reader_thread_that_cannot_get_the_gil(peer, link):
    def reply_and_look_later(libc):
        before = link.count("bytes_in")
        libc.write(peer.descriptor(), OK, len(OK))
        libc.usleep(int(2 * CALLER_TIME * 1e6))
        link.session._tick()
        return link.count("bytes_in") - before

    caller, parsed, _ = next(with_reader_thread(peer, link, reply_and_look_later))
    assert parsed == len(OK)
    assert caller.result() and peer.opened == 1


@needs_gil
def test_a_reader_thread_lets_go_of_a_connection_that_was_replaced(peer, link):
    def reply_and_disconnect(libc):
        libc.write(peer.descriptor(), TAKEN, len(TAKEN))
        link.session._disconnected()  # first, because closing the transport releases the GIL
        link.session._replace()

    with Lock(link.client, "held"):
        caller, _, _ = next(with_reader_thread(peer, link, reply_and_disconnect))
        with contextlib.suppress(redis.ConnectionError):
            assert caller.result(), "it has read the reply on the former connection"
        assert try_once(link, "next")
    assert peer.opened == 2


def test_the_reader_thread_reads_for_a_second_caller(peer, link):
    for number in range(ATTEMPTS):
        peer.next += None, TAKEN + OK
        with held_loop():
            first = Caller(try_once, link, f"first-{number}")
            while len(peer.next) == 2:  # `eventually` would use up a quarter of the caller's time
                time.sleep(0.0002)
            second = Caller(try_once, link, f"second-{number}")
            handed_over = first.wait().handed_over, second.wait().handed_over
        assert (first.result(), second.result()) == (False, True)
        if not any(handed_over):
            return
    pytest.fail("the callers always needed the loop")


# ---- a read or a write is in progress ----


def write_on_the_loop(monkeypatch, link, name, before_send):
    """Return a caller whose command the transport sends, after `before_send()`."""

    def send(sock, data):
        if name.encode() in bytes(data):
            before_send()
        return super(socket.socket, sock).send(data)

    monkeypatch.setattr(socket.socket, "send", send)
    with monkeypatch.context() as patch:
        patch.setattr(IOThread, "admits_caller", lambda _: False)
        return Caller(try_once, link, name).wait()


def test_a_caller_does_not_overtake_a_write_of_the_loop(peer, link, monkeypatch):
    peer.next += TAKEN, OK
    first = write_on_the_loop(monkeypatch, link, "first", stop := Stop())
    with stop:
        second = link.kept_out(try_once, link, "second")
    assert (first.result(), second.result(), peer.keys()) == (False, True, ["first", "second"])


def test_a_caller_does_not_interrupt_a_read_of_the_loop(peer, link, monkeypatch):
    stop = stop_before(monkeypatch, "_on_offer")
    peer.say(OFFER)
    with stop:
        caller = link.kept_out(try_once, link, "a")
    assert caller.result()


# ---- unsent bytes ----


@pytest.fixture
def narrow(own_server, connect):
    """A connection that takes only a part of a long command while its server is suspended."""
    link = connect(unix_socket_path=own_server.unix_path)
    link.shrink_send_buffer()
    yield link
    assert link.count("reconnects") == 0
    own_server.admin().flushall()


LONG = "k" * 11_000  # two send buffers and more; behind a longer command, the engine would await the reply


def write_a_part(server, link):
    """Return a caller that has sent only the beginning of its command. The I/O thread must be held."""
    before = link.count("bytes_out")
    with suspended(server):
        caller = Caller(try_once, link, LONG).wait()
    assert 0 < link.count("bytes_out") - before < len(LONG)
    eventually(lambda: link.unsent() == 0)  # so the socket would take another command
    return caller


@pytest.mark.parametrize("place", ["output", "transport"])
def test_no_command_is_written_into_the_middle_of_another(own_server, narrow, place):
    own_server.admin().set("taken", "by another")
    with held_loop() as run:
        first = write_a_part(own_server, narrow)
        if place == "transport":
            with suspended(own_server):
                run(narrow.session._flush)
            assert narrow.session._link.transport.get_write_buffer_size() > 0
            eventually(lambda: narrow.unsent() == 0)
        second = narrow.kept_out(try_once, narrow, "taken")
    assert (first.result(), second.result()) == (True, False)
    assert own_server.admin().exists(LONG)


def test_a_login_follows_the_rest_of_a_short_write(own_server, narrow):
    own_server.admin().execute_command("ACL SETUSER next on >secret ~* &* +@all")
    with held_loop() as run:
        caller = write_a_part(own_server, narrow)
        run(narrow.session.authenticate, packed("AUTH", "next", "secret"))
    assert caller.result() and own_server.admin().exists(LONG)
    assert not try_once(narrow, LONG) and try_once(narrow, "other")
    assert "next" in [line["user"] for line in own_server.admin().client_list()]


def test_the_rest_of_a_short_write_needs_no_other_event(own_server, narrow):
    lock = Lock(narrow.client, LONG, timeout=600, thread_local=False)
    assert lock.acquire()
    with held_loop(), suspended(own_server):
        caller = Caller(lock.release).wait()
        assert has_knock()
    caller.result()
    assert not own_server.admin().exists(LONG)


# ---- unread bytes ----


@pytest.mark.parametrize(
    ("early", "rest"),
    [(OFFER + TAKEN, b""), (TAKEN + OFFER, b""), (b"$-", b"1\r\n")],
    ids=["push", "late push", "part"],
)
def test_a_caller_leaves_anything_but_plain_replies_to_the_loop(peer, link, monkeypatch, early, rest):
    offers = []
    monkeypatch.setattr(Session, "_on_offer", lambda _, text: offers.append(text))
    with held_loop():
        peer.answer_early(link, early)
        first = Caller(try_once, link, "first").wait()
        assert link.unread() == 0 and first.handed_over
        peer.say(rest)
        second = link.kept_out(try_once, link, "second")
    assert (first.result(), second.result()) == (False, True)
    assert len(offers) == early.count(OFFER) and peer.opened == 1


def test_a_caller_does_not_finish_a_push_that_the_loop_has_begun(peer, link):
    """The rest of this push looks like a plain reply."""
    before = link.count("bytes_in")
    peer.say(b">3\r\n$7\r\nmessage\r\n$5\r\narl:1\r\n$15\r\n- arl-offer")
    eventually(lambda: link.count("bytes_in") > before)
    with held_loop():
        peer.answer_early(link, b":x 1\r\n" + TAKEN)
        caller = Caller(try_once, link, "a").wait()
    assert caller.handed_over and caller.result() is False


def test_an_error_reply_on_the_calling_thread(peer, link):
    with held_loop():
        peer.answer_early(link, b"-NOPERM no access to this key\r\n")
        first = Caller(try_once, link, "first").wait()
        assert link.unread() == 0
        second = link.kept_out(try_once, link, "second")
    with pytest.raises(redis.exceptions.NoPermissionError, match="no access to this key"):
        first.result()
    assert second.result() and peer.opened == 1


# ---- no reply yet, a refusal, or a login ----


def test_the_first_reply_of_a_connection_is_the_loops(peer, link):
    on_loop(link.session._replace)
    peer.next.append(None)
    first = Caller(try_once, link, "first")
    eventually(lambda: not peer.next)
    with held_loop():
        peer.say(TAKEN)
        second = link.kept_out(try_once, link, "second")
    assert (first.result(), second.result()) == (False, True)


def test_the_recovery_from_a_transient_error_is_the_loops(peer, link):
    lock = Lock(link.client, "first", timeout=600)
    peer.next += b"-LOADING Redis is loading the dataset in memory\r\n", None
    first = Caller(lock.acquire)
    eventually(lambda: not peer.next)
    with held_loop():
        peer.say(OK if peer.asked[-1].verb == "TRY" else b":0\r\n")
        second = link.kept_out(try_once, link, "second")
    assert first.result() and second.result()


def test_the_reply_to_a_login_is_no_grant(peer, link):
    with held_loop() as run:
        run(link.session.authenticate, packed("AUTH", "secret"))
        eventually(link.unread)
        peer.next.append(TAKEN)
        caller = link.kept_out(try_once, link, "a")
    assert caller.result() is False


# ---- useless ----


def test_a_caller_leaves_a_broken_connection_to_the_loop(peer, link):
    peer.next.append(None)
    with held_loop():
        peer.call(peer.stop_writing)
        eventually(link.is_readable)
        first = Caller(Lock(link.client, "first", timeout=600).acquire).wait()
        second = link.kept_out(Lock(link.client, "second", timeout=600).acquire)
        eventually(lambda: not peer.next)
    assert first.result() and second.result() and peer.opened == 2


@pytest.mark.mutual_exclusion
def test_a_caller_does_not_use_a_connection_that_the_loop_is_about_to_reset(peer, link, monkeypatch):
    stop = stop_before(monkeypatch, "_reset")
    peer.say(OK)  # a reply to no command: replies and commands no longer match
    with stop:
        peer.next.append(TAKEN)
        peer.say(OK)
        eventually(link.unread)
        caller = Caller(try_once, link, "a").wait()
    assert caller.result() is False


@pytest.mark.mutual_exclusion
def test_a_caller_does_not_write_behind_a_command_that_the_transport_has_dropped(peer, link, monkeypatch):
    """The socket still works, so the reply to the second command would grant the first key."""

    def run_out_of_memory():
        submit(stop)  # ahead of `connection_lost`
        raise OSError(errno.ENOBUFS, "No buffer space available")

    stop = Stop()
    first = write_on_the_loop(monkeypatch, link, "first", run_out_of_memory)
    with stop:
        peer.say(OK)
        second = Caller(try_once, link, "second").wait()
        monkeypatch.undo()
    with contextlib.suppress(redis.ConnectionError):
        assert not first.result() or "first" in peer.keys()
    assert second.result()


# ---- a forked child ----

FORKS = """
import os, sys, redis
from aioredlock_c.sync import Lock
from support.turns import Connection
from support.waiting import eventually

port, key = sys.argv[1:]
link = Connection(redis.Redis(port=int(port)), key)
own_port = link.socket.getsockname()[1]
with Lock(link.client, key, timeout=600) as lock:
    if (child := os.fork()) == 0:
        try:
            lock.release()
        except redis.exceptions.LockError:
            link.session._disconnected()  # as if the inherited session were collected
            os._exit(Lock(link.client, key).acquire(blocking=False))
        os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    assert lock.owned() and link.count("reconnects") == 0
    (address,) = (each["addr"] for each in link.client.client_list() if each["addr"].endswith(f":{own_port}"))
    link.client.client_kill(address)
    eventually(lambda: link.count("reconnects") == 1, what="the parent's loop no longer watches its socket")
"""


def test_a_forked_child_touches_neither_the_socket_nor_the_set(any_server, key):
    run_clean(FORKS, any_server.port, key, flags=("-W", "ignore"))


def test_the_copy_of_a_closed_socket_does_not_keep_the_loop_awake(peer, link):
    """epoll forgets a socket only when its last descriptor is closed, and a forked child may have one."""
    with link.socket.dup() as copy:
        on_loop(link.session._replace)
        peer.say(OK)
        assert select.select([copy], [], [], PATIENCE)[0]
        with held_loop():
            assert not select.select([shared_sockets()], [], [], 0)[0]


# ---- what a caller leaves to the loop ----


@pytest.fixture(params=["watchdog", "no watchdog"])
def rested(request, peer, connect, monkeypatch):
    """A connection whose timer is far away. Without a watchdog, only that timer is a reason to wake the loop."""
    if request.param == "no watchdog":
        monkeypatch.setattr(Session, "_watch", lambda _: None)
        monkeypatch.setattr(Session, "_overdue_in", lambda _: math.inf)
    link = connect(host=peer.host, port=peer.port)
    with monkeypatch.context() as patch:  # the loop tells the watchdog of a lease
        patch.setattr(IOThread, "admits_caller", lambda _: False)
        with Lock(link.client, "told", lease=60):
            pass
    on_loop(link.session._tick)
    return link


def acquire_alone(peer, link, lock):
    """Acquire a lock entirely on a calling thread. The I/O thread must be held."""
    peer.answer_early(link, OK)
    assert Caller(lock.acquire).result()
    eventually(lambda: not peer.next)


def release_alone(peer, link, lock):
    peer.answer_early(link, b":1\r\n")
    Caller(lock.release).result()
    eventually(lambda: not peer.next)


@pytest.mark.wall_clock
def test_the_loop_renews_a_lease_that_a_caller_has_acquired(peer, rested):
    link = rested
    lock = Lock(link.client, "a", lease=0.9, thread_local=False)
    with held_loop():
        acquire_alone(peer, link, lock)
    eventually(lambda: link.count("renewals") >= 1)
    assert link.count("standby_renewals") == 0
    lock.release()


@pytest.mark.wall_clock
def test_the_watchdog_renews_a_lease_that_a_caller_has_acquired(peer, link):
    lock = Lock(link.client, "a", lease=0.9, thread_local=False)
    with held_loop() as run:
        idle, link.session._idle_ns = link.session._idle_ns, 1
        run(
            link.session._flush
        )  # arms an early timer, so that only the watchdog is a reason to wake the loop
        link.session._idle_ns = idle
        acquire_alone(peer, link, lock)
        run(_on_wakeup)
        eventually(lambda: link.count("standby_renewals") >= 1)
    lock.release()


@pytest.mark.wall_clock
def test_the_loop_reports_the_end_of_a_timeout_that_began_on_a_caller(peer, link):
    lost = threading.Event()
    lock = Lock(link.client, "a", timeout=0.3, thread_local=False, on_lost=lambda *_: lost.set())
    with held_loop():
        peer.answer_early(link, OK)
        caller = Caller(lock.acquire).wait()
    assert caller.result() and lost.wait(10)


def test_short_holds_wake_the_loop_only_once(peer, rested):
    """The first hold is over before the loop looks, which must arm its timer all the same."""
    link, knocks = rested, []
    for lease in 30, 50, 80:  # with equal ones, the jitter could make a later renewal the earliest
        lock = Lock(link.client, "a", lease=lease, thread_local=False)
        with held_loop():
            acquire_alone(peer, link, lock)
            release_alone(peer, link, lock)
            knocks.append(has_knock())
    assert knocks == [True, False, False]


def test_a_caller_wakes_the_loop_for_an_operation_that_waits_there(peer, link):
    peer.next.append(None)
    first = Caller(try_once, link, "first").wait()
    eventually(lambda: not peer.next)
    with held_loop():
        peer.answer_early(link, TAKEN + TAKEN)
        assert Caller(try_once, link, "second").result() is False
        assert has_knock()
    assert first.result() is False


def test_a_loss_on_the_calling_thread(peer, link):
    lock = Lock(link.client, "a", thread_local=False)
    assert lock.acquire()
    with held_loop():
        peer.answer_early(link, b":2\r\n")  # the key has another holder
        caller = Caller(lock.release).wait()
        assert link.unread() == 0 and not link.session._is_busy()
    with pytest.raises(redis.exceptions.LockNotOwnedError):
        caller.result()


@pytest.mark.wall_clock
def test_the_release_of_an_expired_lease_is_the_loops(peer, link):
    lock = Lock(link.client, "a", timeout=0.2, thread_local=False)
    assert lock.acquire()
    with held_loop():
        time.sleep(lock.remaining() + 0.01)  # asking again would make the engine notice the loss
        caller = Caller(lock.release).wait()
    with pytest.raises(redis.exceptions.LockNotOwnedError):
        caller.result()


def test_a_caller_reads_the_loss_of_another_lock(peer, link):
    losses = []
    lock = Lock(
        link.client, "lost", lease=60, thread_local=False, on_lost=lambda _, error: losses.append(error)
    )
    assert lock.acquire()
    peer.next.append(None)
    renewal = Caller(lock.reacquire)
    eventually(lambda: not peer.next)
    with held_loop():
        peer.answer_early(link, b":0\r\n" + TAKEN)
        assert Caller(try_once, link, "other").result() is False
        assert lock.remaining() == 0 and has_knock()
    with pytest.raises(redis.exceptions.LockNotOwnedError):
        renewal.result()
    eventually(lambda: losses)
    assert isinstance(losses[0], LockLostError)


def test_a_grace_period_on_the_calling_thread(own_server, caplog):
    """The warning is logged by the I/O thread."""
    with redis.Redis(port=own_server.port, socket_timeout=60) as client:
        protect_locks(client, replicas=0, grace=600)
        end_grace_period(own_server)
        link = Connection(client)
        own_server.admin().delete("arl-term:v2")
        for number in range(ATTEMPTS):
            before = link.count("bytes_in")
            with held_loop():
                logged = len(caplog.records)
                caller = Caller(try_once, link, f"key-{number}").wait()
                met = link.count("bytes_in") > before and link.count("waiting_now") == 0
                assert len(caplog.records) == logged
            with pytest.raises(redis.ResponseError, match="grace period"):
                caller.result()
            if met:
                break
        assert met
        eventually(lambda: "grace period" in caplog.text)
        eventually(lambda: not own_server.admin().keys("key-*"))
        link.close()


def test_a_caller_does_not_begin_in_a_session_that_is_closing(peer, link, monkeypatch):
    stop = stop_before(monkeypatch, "_close")
    link.session._idle_ns = 1
    submit(link.session._tick)
    lock = Lock(link.client, "a", thread_local=False)
    with stop:
        caller = Caller(lock.acquire).wait()
        assert caller.handed_over and link.count("waiting_now") == 0
    assert caller.result() and lock.remaining() > 0
    lock.release()
    assert peer.opened == 2
    Connection(link.client).close()


def test_a_grant_that_a_caller_reads_during_a_step_of_its_waiter_is_noticed(peer, link, monkeypatch):
    """The waiter's first grant has expired. A caller reads the second one while the loop runs Python code."""
    lock = Lock(link.client, "a", lease=0.2, thread_local=False)
    with held_loop():
        peer.next.append(None)
        waiter = Caller(lock.acquire).wait()
        eventually(lambda: not peer.next)
        peer.say(OK)
        eventually(link.unread)
        others = [Caller(try_once, link, "b").wait()]
        _skip(0.2)  # the lease expires
        stop = stop_before(monkeypatch, "_arm")
    with stop:  # these callers exchange the old token's release and the new attempt
        others += [Caller(try_once, link, name).wait() for name in "cdef"]
    assert waiter.result() and all(other.result() for other in others)


@pytest.mark.wall_clock  # a local hand-off needs the release within the time slice
def test_a_semaphore_goes_on_waiting_after_a_grant_that_was_revoked_at_once(peer, link, monkeypatch):
    """While the waiter joins the queue, one caller hands the permit off to it, and another learns that it is lost."""
    holder = Lock(link.client, "a:permit-1", lease=600, thread_local=False)
    holder.acquire()
    peer.next.append(None)
    Caller(holder.reacquire)
    eventually(lambda: not peer.next)
    # Drop the timer of the first acquire, so that the waiter arms the next one, for its timeout.
    on_loop(link.session._tick)
    stop = stop_before(monkeypatch, "_arm")
    waiter = Caller(Semaphore(link.client, "a", 1, lease=600).acquire, blocking_timeout=20)
    with stop:
        Caller(holder.release).result()
        peer.say(b":0\r\n")
        eventually(link.unread)
        peer.next.extend([OK, b":1\r\n", None])  # for "b", the lost token's release, and the waiter's attempt
        other = Caller(try_once, link, "b").wait()
    eventually(lambda: not peer.next)
    for _ in range(4):  # the waiter is woken, and finds no grant
        on_loop(int)
    peer.say(OK)
    assert waiter.result() and other.result()


# ---- signals ----


class TimeLimitError(Exception):
    pass


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize("granted", [False, True])
def test_an_acquire_does_not_overtake_the_rollback_of_the_previous_one(peer, link, granted):
    def interrupted_acquire():
        observe = sys.getprofile()

        def interrupt(frame, event, argument):
            if (event, frame.f_code) in [
                ("return", KeyAttempt.try_here.__code__),
                ("call", Call.run.__code__),
            ]:
                raise TimeLimitError

        sys.setprofile(interrupt)
        with pytest.raises(TimeLimitError) as caught:  # its traceback keeps the hold from being collected
            lock.acquire()
        if not granted:
            peer.say(OK)
            eventually(link.unread)
        sys.setprofile(observe)
        return caught and lock.acquire(blocking=False)

    lock = Lock(link.client, "a", thread_local=False)
    with held_loop():
        if granted:
            peer.answer_early(link, OK)
        else:
            peer.next.append(None)
        caller = Caller(interrupted_acquire).wait()
    assert caller.result() and lock.remaining() > 0
    lock.release()


def test_a_waiter_for_its_own_key_is_still_detected(link):
    def acquire_twice():
        with Lock(link.client, "a"):
            Lock(link.client, "a").acquire()

    with pytest.raises(RuntimeError, match="deadlock"):
        Caller(acquire_twice).result()
