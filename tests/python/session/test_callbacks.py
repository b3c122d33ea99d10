"""Log handlers and other application code stay off the I/O thread and the watchdog thread."""

import contextvars
import os
import queue
import sys

import pytest
from session.fresh_process import PATCHES, run_fresh
from support.waiting import eventually

from aioredlock_c._background import callbacks
from aioredlock_c._io_thread.thread import on_io_thread, submit
from aioredlock_c._log import log


@pytest.mark.slow
@pytest.mark.parametrize("library", PATCHES)
@pytest.mark.wall_clock
def test_a_blocked_log_handler_delays_no_lock(any_server, key, library):
    source = """
entered, proceed, finished = threading.Event(), threading.Event(), threading.Event()

@handle_records
def block(record):
    if "was lost" in record.getMessage():
        entered.set()
        assert proceed.wait(20)
        with Lock(client, key + "-handler"):
            client.ping()
        finished.set()

hooks = sys.get_asyncgen_hooks()
lost = Lock(client, key, timeout=1, renew=True)
lost.acquire()
client.delete(key)
assert entered.wait(20)
assert asyncio._get_running_loop() is None and sys.get_asyncgen_hooks() == hooks
with Lock(client, key + "-unrelated"):
    pass
proceed.set()
assert finished.wait(20)
"""
    run_fresh(source, any_server, key, library=library)


@pytest.mark.portable
@pytest.mark.slow
def test_a_handler_of_asyncios_debug_log_may_take_a_lock(any_server, key):
    source = """
from aioredlock_c._io_thread.thread import submit

def take_lock(record):
    with Lock(client, key + "-handler"):
        print(record.exc_info[0].__name__)
    handled.set()

handled = threading.Event()
handle_records(take_lock, "asyncio")
logging.getLogger("asyncio").setLevel(logging.DEBUG)
with Lock(client, key):
    submit(divmod, 1, 0)
    assert handled.wait(20)
"""
    assert run_fresh(source, any_server, key) == "ZeroDivisionError\n"


@pytest.mark.parametrize("library", PATCHES)
@pytest.mark.slow
def test_a_handler_of_the_watchdogs_records_may_use_the_client(any_server, key, library):
    source = """
from aioredlock_c._log import log
from aioredlock_c._session import watchdog

seen = []
handle_records(lambda record: seen.append((asyncio._get_running_loop(), client.ping())))
with Lock(client, key):
    until(lambda: watchdog._service._watchdog)
    watchdog._service._watchdog._loop.call_soon_threadsafe(log.warning, "from the watchdog")
    until(lambda: seen)
assert seen[0] == (None, True)
"""
    run_fresh(source, any_server, key, library=library)


def test_a_record_keeps_its_origin(caplog):
    def origin():
        log.warning("on the I/O thread: %s", on_io_thread())

    submit(origin)
    eventually(lambda: "on the I/O thread: True" in caplog.messages)
    (record,) = (each for each in caplog.records if each.funcName == "origin")
    assert (record.name, record.threadName) == ("aioredlock_c", "aioredlock_c sync")
    assert not on_io_thread()


def test_callbacks_keep_their_order_and_context_after_an_error(caplog):
    variable, seen = contextvars.ContextVar("variable"), queue.Queue()
    callbacks.run_later(sys.exit, "broken callback")
    for number in range(200):
        variable.set(number)
        submit(callbacks.run_later, lambda: seen.put(variable.get()))
    assert [seen.get(timeout=30) for _ in range(200)] == list(range(200))
    assert "broken callback" in caplog.text


@pytest.mark.slow
def test_the_backlog_is_bounded(any_server, key):
    source = """
from aioredlock_c._background import callbacks

callbacks.MAX_PENDING = 3
entered, proceed, seen = threading.Event(), threading.Event(), []
handle_records(lambda record: seen.append(record.getMessage()))
callbacks.run_later(lambda: (entered.set(), proceed.wait()))
entered.wait()
for number in range(10):
    callbacks.run_later(seen.append, number)
proceed.set()
until(lambda: len(seen) >= 4)
assert seen[:3] == [0, 1, 2] and seen[3].startswith("dropped 7 "), seen
"""
    run_fresh(source, any_server, key)


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.parametrize("library", ["threading", "gevent"])
@pytest.mark.wall_clock
def test_pending_callbacks_run_once_across_fork_and_exit(any_server, key, library):
    source = """
import warnings
from aioredlock_c._background.callbacks import run_later

warnings.filterwarnings("ignore", ".*multi-threaded")  # a joined thread may still be counted for a moment
run_later(time.sleep, 0.1)
run_later(os.write, 1, b"parent ")
if os.fork() == 0:
    run_later(os.write, 1, b"child ")
else:
    os.wait()
    run_later(time.sleep, 0.1)
    run_later(os.write, 1, b"last ")
"""
    assert sorted(run_fresh(source, any_server, key, library=library).split()) == ["child", "last", "parent"]
