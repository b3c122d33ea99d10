"""The socket accepts only a part of a calling thread's command, and the I/O thread writes the rest."""

import pytest
from support import fixtures
from support.protected import suspended
from support.turns import Caller, has_knock, held_loop, needs_shared_socket
from support.waiting import eventually

from aioredlock_c._transport.resp import packed
from aioredlock_c.sync import Lock
from calling_thread.helpers import try_once

pytestmark = [needs_shared_socket, pytest.mark.portable]

LONG = "k" * 11_000  # over two send buffers; after a longer command, the engine would wait for the reply

own_server = fixtures.module_server


@pytest.fixture
def narrow(own_server, connect):
    """A connection that accepts only a part of a long command while its server is suspended."""
    link = connect(unix_socket_path=own_server.unix_path)
    link.shrink_send_buffer()
    yield link
    assert link.count("reconnects") == 0
    own_server.admin().flushall()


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


def test_auth_is_written_after_the_rest_of_a_short_write(own_server, narrow):
    own_server.admin().execute_command("ACL SETUSER next on >secret ~* &* +@all")
    with held_loop() as run:
        caller = write_a_part(own_server, narrow)
        run(narrow.session.authenticate, packed("AUTH", "next", "secret"))
    assert caller.result() and own_server.admin().exists(LONG)
    assert not try_once(narrow, LONG) and try_once(narrow, "other")
    assert "next" in [line["user"] for line in own_server.admin().client_list()]


def test_a_caller_wakes_the_loop_for_the_rest_of_a_short_write(own_server, narrow):
    lock = Lock(narrow.client, LONG, timeout=600, thread_local=False)
    assert lock.acquire()
    with held_loop(), suspended(own_server):
        caller = Caller(lock.release).wait()
        assert has_knock()
    caller.result()
    assert not own_server.admin().exists(LONG)


def test_a_full_send_buffer_is_not_mistaken_for_a_broken_connection(own_server, narrow):
    """The socket accepts each short command entirely or not at all."""
    callers, written = [], None
    with held_loop(), suspended(own_server):
        while written != narrow.count("bytes_out"):
            written = narrow.count("bytes_out")
            callers.append(Caller(try_once, narrow, f"key-{len(callers)}").wait())
    assert all(caller.result() for caller in callers)
    assert narrow.count("reconnects") == 0
