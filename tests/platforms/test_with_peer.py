"""Tests with a real server and a peer process, both of which across.py provides."""

from __future__ import annotations

import _thread
import asyncio
import json
import os
import subprocess
import sys
import threading

import pytest
import redis
from common import EXCLUSIVE, INCREMENTS, KINDS, PORT_VARIABLE, PROTECTION, TIMEOUT, url_of
from forms import LOOPS, block_until, until

from aioredlock_c import LockLostError, stats, sync

if PORT_VARIABLE not in os.environ:
    raise RuntimeError("These tests need a server and a peer: run tests/platforms/across.py")
PORT = int(os.environ[PORT_VARIABLE])
URL = url_of(PORT)
LEASE = 6  # seconds; the tests wait for a renewal, and an overloaded machine must manage one in time


@pytest.fixture
def admin():
    with redis.from_url(URL, decode_responses=True) as client:
        yield client


@pytest.fixture
def peer(admin, key):
    return Peer(admin, key)


class Peer:
    """Controls one job of peer.py."""

    def __init__(self, admin, key):
        self._admin, self._key = admin, key

    def start(self, job, kind="Lock"):
        self._admin.rpush("jobs", json.dumps([job, self._key, kind]))

    async def held(self):
        await self._receive("held")

    def release(self):
        self._admin.rpush(f"{self._key}-release", 1)

    async def result(self):
        outcome = json.loads(await self._receive("done"))
        assert "error" not in outcome, outcome["error"]
        return outcome["result"]

    async def _receive(self, event):
        message = await asyncio.to_thread(self._admin.blpop, f"{self._key}-{event}", TIMEOUT)
        assert message, f"the peer was not {event} within {TIMEOUT} s"
        return message[1]


def python(*arguments, **options):
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "timeout": 3 * TIMEOUT, **options}
    return subprocess.run([sys.executable, *arguments], input="", text=True, **options)


def command_line(*arguments, **options):
    return python("-m", "aioredlock_c", *arguments, "--url", URL, **options)


# ---- primitives ----


@pytest.mark.parametrize("kind", EXCLUSIVE)
async def test_both_processes_increment_one_counter(form, kind, peer, admin, key):
    peer.start("count", kind)
    await form.count(kind, form.client(URL), key, INCREMENTS)
    await peer.result()
    assert int(admin.get(f"{key}-count")) == 2 * INCREMENTS


@pytest.mark.parametrize("kind", KINDS)
async def test_a_waiter_acquires_only_after_the_peer_releases(form, kind, peer, key):
    client = form.client(URL)
    peer.start("hold", kind)
    await peer.held()
    assert not await form.can_acquire(kind, client, key)
    waiter = asyncio.create_task(form.can_acquire(kind, client, key, blocking_timeout=TIMEOUT))
    await until(lambda: stats(client)["waiting_now"])
    assert not waiter.done()
    peer.release()
    assert await waiter
    await peer.result()


async def test_readers_share_the_lock_and_exclude_a_writer(form, peer, key):
    client = form.client(URL)
    peer.start("hold", "reader")
    await peer.held()
    assert await form.can_acquire("reader", client, key)
    assert not await form.can_acquire("writer", client, key)
    peer.release()
    await peer.result()
    assert await form.can_acquire("writer", client, key)


async def test_the_queue_grants_the_lock_in_both_directions(form, peer, admin, key):
    client = form.client(URL)
    async with form.hold("Lock", client, key, yield_to_pollers=False):
        peer.start("hold")
        await until(lambda: admin.type(f"{key}:arl-queue") == "list")
    await peer.held()
    waiter = asyncio.create_task(form.can_acquire("Lock", client, key, blocking_timeout=TIMEOUT))
    await until(lambda: admin.type(f"{key}:arl-queue") == "list")
    peer.release()
    assert await waiter
    assert (await peer.result(), stats(client)["granted"]) == (1, 1)


async def test_the_decorator_skips_a_call_while_the_peer_holds_the_lock(form, peer, key):
    async def coroutine_function(name):
        return "called"

    decorate = form.api.locked(form.client(URL), "{name}", skip=True, default="skipped")
    job = decorate((lambda name: "called") if form.is_sync else coroutine_function)
    peer.start("hold")
    await peer.held()
    assert await form.call(job, key) == "skipped"
    peer.release()
    await peer.result()
    assert await form.call(job, key) == "called"


async def test_protected_locks(form, peer, admin, key):
    client = form.client(URL)
    form.api.protect_locks(client, **PROTECTION)
    peer.start("count_protected")
    await form.count("Lock", client, key, INCREMENTS)
    await peer.result()
    assert int(admin.get(f"{key}-count")) == 2 * INCREMENTS
    async with form.hold("Lock", client, key):
        assert admin.exists("arl-term:v2")


async def test_values_that_exceed_a_long_on_windows(form, admin, key):
    async with form.hold("Lock", form.client(URL), key, timeout=60 * 86400, thread_local=False) as lock:
        assert admin.pttl(key) > 2**32
        assert await form.call(lock.fence) > 2**32


# ---- leases and faults ----


async def test_a_lease_is_renewed_after_a_disconnect(form, admin, key):
    client = form.client(URL, client_name=key)
    async with form.hold("Lock", client, key, lease=LEASE):
        for connection in admin.client_list():
            if connection["name"] == key:
                admin.client_kill_filter(_id=connection["id"])
        while not (stats(client)["reconnects"] and stats(client)["renewals"]):
            assert admin.exists(key)
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("form", LOOPS, indirect=True)
async def test_the_watchdog_renews_through_localhost_while_the_loop_is_blocked(form, key):
    """`localhost` also resolves to ::1, where this server does not listen."""
    client = form.client(url_of(PORT, "localhost"))
    async with form.hold("Lock", client, key, lease=LEASE, stall_limit=TIMEOUT) as lock:
        block_until(lambda: stats(client)["standby_renewals"])
        assert await lock.owned()


async def test_a_loss_is_reported(form, admin, key):
    client, lost = form.client(url_of(PORT, "localhost")), threading.Event()
    with pytest.raises(LockLostError):
        async with form.hold("Lock", client, key, lease=LEASE / 2, on_lost=lambda *_: lost.set()):
            admin.delete(key)
            assert await asyncio.to_thread(lost.wait, TIMEOUT)


# ---- processes ----


def test_an_interrupt_ends_a_synchronous_wait(admin, key):
    def interrupt():
        block_until(lambda: stats(admin)["waiting_now"])
        _thread.interrupt_main()

    admin.set(key, "held")
    threading.Thread(target=interrupt, daemon=True).start()
    with pytest.raises(KeyboardInterrupt):
        sync.Lock(admin, key).acquire(blocking_timeout=TIMEOUT)
    block_until(lambda: stats(admin)["waiting_now"] == 0)


def test_a_renewed_lock_is_released_at_exit(admin, key):
    program = f"""
import redis
from aioredlock_c import sync
lock = sync.Lock(redis.from_url({URL!r}), {key!r}, lease=3600)
print(lock.acquire())
"""
    done = python("-c", program)
    assert (done.returncode, done.stdout) == (0, "True\n"), done.stderr
    block_until(lambda: not admin.exists(key))


def test_the_watchdog_renews_while_a_greenlet_computes(key):
    program = f"""
from gevent import monkey
monkey.patch_all()
import redis
from aioredlock_c import stats, sync
client, sleep = redis.from_url({URL!r}), monkey.get_original("time", "sleep")
with sync.Lock(client, {key!r}, lease={LEASE}) as lock:
    while lock.is_locked() and not stats(client)["standby_renewals"]:
        sleep(0.01)
    print(lock.owned())
"""
    done = python("-c", program)
    assert (done.returncode, done.stdout) == (0, "True\n"), done.stderr


# ---- the command line ----


def test_who_and_release_with_a_name_that_the_output_encoding_lacks(admin, key):
    name, legacy = f"{key}-\N{CJK UNIFIED IDEOGRAPH-9501}", {**os.environ, "PYTHONIOENCODING": "cp1252"}
    sync.Lock(admin, name, timeout=3600).acquire()
    listed = command_line("who", "--match", name, env=legacy)
    assert listed.returncode == 0, listed.stderr
    assert listed.stdout.startswith(f"{key}-\\u9501  ") and f":{os.getpid()} " in listed.stdout
    released = command_line("release", name, "--force", env=legacy)
    assert (released.returncode, admin.exists(name)) == (0, 0), released.stderr


def test_a_closed_pipe_is_not_an_error(key):
    read_end, write_end = os.pipe()
    os.close(read_end)
    done = command_line("who", key, stdout=write_end)
    os.close(write_end)
    assert (done.returncode, done.stderr) == (0, "")


def test_check():
    done = command_line("check")
    assert done.returncode == 0, done.stdout + done.stderr


def test_demo():
    done = command_line("demo", "--times", "1")
    assert (done.returncode, done.stdout.count("counted to 40 of 40")) == (0, 2), done.stdout + done.stderr
