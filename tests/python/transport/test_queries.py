"""Queries through the application's client: results, binary data, and the limit on pool usage."""

import asyncio
import contextvars
import importlib.util
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from support.client_kinds import kinds, resolved, running_endpoints
from support.programs import run_clean, start
from support.waiting import eventually

from aioredlock_c import Lock, Relay, testing
from aioredlock_c._queries.limiter import thread_limiter
from aioredlock_c._queries.queries import (
    _request_for,
    can_send_sync,
    fencing_token,
    key_exists,
    key_value,
    send,
    send_sync,
)

UUID = "01234567-89ab-cdef-0123-456789abcdef"


@pytest.fixture(scope="module")
def at(any_server, tmp_path_factory):
    with running_endpoints(any_server.kind, tmp_path_factory.mktemp("tls")) as endpoints:
        yield endpoints


@pytest.mark.parametrize("kind", kinds("tcp", "sentinel", "cluster"), ids=str)
@pytest.mark.parametrize("options", [{}, {"decode_responses": True}, {"encoding": "cp1252"}], ids=str)
def test_binary_names_and_values(run, at, kind, key, options):
    raw = (key.encode() + b"\xff\x81\0\r\n\xc3\xa4").ljust(65536, b"x")
    name, value = raw.decode(options.get("encoding", "utf-8"), "surrogateescape"), UUID.encode() + b" \xff%41"

    async def main():
        async with kind.opened(at, **options) as client:

            async def query(request):
                return await resolved((send_sync if kind.is_sync else send)(client, request))

            fence = fencing_token(name, name, UUID, kind.topology == "cluster")
            assert [await query(each) for each in (key_exists(name), key_value(name), fence)] == [
                False,
                None,
                None,
            ]
            await resolved(client.set(raw, value))
            assert await query(key_exists(name)) is True
            assert await query(key_value(name)) == await send(client, key_value(raw)) == value
            assert 0 < await query(fence) < await query(fence)

    run(main)


def test_a_client_side_cache_is_bypassed(any_server, key):
    cache = pytest.importorskip("redis.cache")
    client = redis.Redis(any_server.host, any_server.port, protocol=3, cache_config=cache.CacheConfig())
    assert _request_for(client, key_value(key))._arguments[0] == "EVAL"  # a real cache needs Redis 7.4


@pytest.mark.parametrize("size", [1, 4, 100])
def test_concurrent_tasks_do_not_exhaust_the_pool(run, any_server, key, size):
    async def main(client):
        async with Lock(client, key, timeout=60) as lock:
            assert len(set(await asyncio.gather(*(lock.fence() for _ in range(300))))) == 300

    run(main, any_server, max_connections=size)


def test_a_relay_respects_the_pool_of_its_client(run, any_server, key):
    async def main(client):
        relay = Relay(client.execute_command)
        assert not any(await asyncio.gather(*(send(relay, key_exists(key)) for _ in range(50))))

    run(main, any_server, max_connections=2)


@pytest.mark.parametrize("size", [1, 8])
def test_concurrent_threads_do_not_exhaust_the_pool(any_server, key, size):
    with redis.Redis(any_server.host, any_server.port, max_connections=size) as client:
        with ThreadPoolExecutor(30) as threads:
            assert not any(threads.map(lambda _: send_sync(client, key_exists(key)), range(300)))


def test_queued_tasks_share_an_outage(run):
    calls = []

    async def execute(*command):
        calls.append(command)
        await asyncio.sleep(0)
        raise redis.TimeoutError("no reply")

    async def main():
        relay = Relay(execute)
        errors = await asyncio.gather(
            *(send(relay, key_exists("a")) for _ in range(300)), return_exceptions=True
        )
        assert {type(error) for error in errors} == {redis.TimeoutError}
        assert len(calls) < 30

    run(main)


@pytest.mark.slow
def test_a_retry_that_runs_out_of_time_does_not_hide_the_first_error(run):
    errors = [redis.ConnectionError("Error 111 connecting to localhost:6379. connection refused")]

    async def execute(*command):
        if errors:
            raise errors.pop()
        await asyncio.Event().wait()  # a client that is still in its own backoff

    async def main():
        with pytest.raises(redis.ConnectionError, match="connection refused"):
            await Lock(Relay(execute), "a").locked()

    run(main)


def test_queued_threads_share_an_outage_and_later_calls_do_not():
    client = redis.Redis(max_connections=1)
    limiter, queued = thread_limiter(client, None), []

    def fail():
        queued.append(threads.submit(limiter.run, lambda: "sent"))
        eventually(lambda: len(limiter._slots[0].threads) == 2)
        raise redis.TimeoutError

    with ThreadPoolExecutor(1) as threads, pytest.raises(redis.TimeoutError):
        limiter.run(fail)
    assert isinstance(queued[0].exception(), redis.TimeoutError)
    assert limiter.run(lambda: limiter.run(lambda: "nested")) == "nested"


def test_a_sync_query_keeps_its_thread_and_context_and_replaces_a_dead_connection(any_server, key):
    variable, seen = contextvars.ContextVar("variable"), []

    class Client(redis.Redis):
        def execute_command(self, *command, **options):
            seen.append((threading.get_ident(), variable.get()))
            if len(seen) == 1:
                raise redis.ConnectionError("Connection closed by server.")
            return super().execute_command(*command, **options)

    variable.set("request")
    with Client(any_server.host, any_server.port) as client:
        assert send_sync(client, key_exists(key)) is False
        assert can_send_sync(client) and not can_send_sync(Relay(print))
        with testing.server():
            assert not can_send_sync(client)
    assert set(seen) == {(threading.get_ident(), "request")}


@pytest.mark.parametrize("password", ["s3cret-word", b"s3cret-word"])
def test_a_sync_query_redacts_the_password(password):
    class Client(redis.Redis):
        def execute_command(self, *command, **options):
            raise redis.ResponseError("rejected s3cret-word")

    with pytest.raises(redis.ResponseError, match=r"rejected \*\*\*") as caught:
        send_sync(Client(password=password), key_exists("a"))
    assert caught.value.__context__ is None


SETUP = """
import os, signal, sys, threading, warnings, redis
from aioredlock_c._queries.limiter import thread_limiter
from aioredlock_c._queries.queries import key_exists, send_sync
client = redis.Redis("127.0.0.1", int(sys.argv[1]), max_connections=1)
limiter = thread_limiter(client, None)
"""
FORK = """
warnings.simplefilter("ignore", DeprecationWarning)
inside, done = threading.Event(), threading.Event()
threading.Thread(target=limiter.run, args=[lambda: (inside.set(), done.wait())]).start()
inside.wait()
if os.fork() == 0:
    signal.alarm(30)
    os._exit(send_sync(client, key_exists("missing")))
done.set()
assert os.wait()[1] == 0
"""
SIGNALS = """
signal.signal(signal.SIGALRM, signal.default_int_handler)
for _ in range(1000):
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.00005)
        while True:
            limiter.run(int)
    except KeyboardInterrupt:
        pass
thread = threading.Thread(target=limiter.run, args=[int], daemon=True)
thread.start()
thread.join(20)
assert not thread.is_alive()
"""
GREENLETS = """
jobs = [gevent.spawn(send_sync, client, key_exists("missing")) for _ in range(300)]
assert not any(job.get() for job in jobs)
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs POSIX")
@pytest.mark.parametrize("program", [FORK, SIGNALS], ids=["fork", "signals"])
def test_no_slot_is_lost(any_server, program):
    run_clean(SETUP + program, any_server.port)


@pytest.mark.slow
def test_greenlets_do_not_exhaust_the_pool(any_server):
    if importlib.util.find_spec("gevent") is None:
        pytest.skip("needs gevent")
    program = start(
        "import gevent.monkey; gevent.monkey.patch_all()" + SETUP + GREENLETS, any_server.port, flags=()
    )
    _, errors = program.communicate(timeout=60)
    assert program.returncode == 0, errors
