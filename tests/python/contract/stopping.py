"""Child processes that stop as soon as a call has ended, before any other code of theirs can run."""

import asyncio
import contextlib
import importlib
import os
import signal
import threading
import time
import traceback

import redis

from aioredlock_c import LockNotAcquiredError, _core, stats
from contract.holder import TIMEOUT

WAIT = 1  # seconds; long enough to join the queue
LONG_HOLD = 3  # seconds; the release of such a hold always leaves a gap for polling clients


class InterruptError(Exception):
    pass


class Channel:
    """Lets the test and one child wait for each other, through lists on the server."""

    def __init__(self, port, name):
        self._server = redis.Redis(port=port, socket_timeout=None)
        self._name = name.upper()  # a scene takes every key with its name for a lock

    def tell(self, event):
        self._server.rpush(f"{self._name}:{event}", 1)

    def expect(self, event):
        assert self._server.blpop(f"{self._name}:{event}", TIMEOUT), f"no event {event!r}"


class Call:
    """One `with` statement, and the call after which the process stops: "acquire", "release", "timeout" or "cancel".

    A thread is cancelled by a signal. The ending "scope" cancels a task through anyio, which cancels every await.
    """

    def __init__(self, subject, client, name, channel, ending, stop):
        self._subject, self._client, self._channel = subject, client, channel
        self._ending, self._stop = ending, stop
        self._lock = subject.create(client, name, blocking_timeout=WAIT if ending == "timeout" else None)

    def in_thread(self):
        def interrupt(*_):
            raise InterruptError

        signal.signal(signal.SIGUSR1, interrupt)
        main = threading.get_ident()
        self._watch_queue(cancel=lambda: signal.pthread_kill(main, signal.SIGUSR1))
        with contextlib.suppress(LockNotAcquiredError, InterruptError):
            self._subject.call(self._lock, self._hold)
        self._stop()

    async def in_task(self):
        async def hold(handle):
            self._hold(handle)

        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        scope, cancel = contextlib.nullcontext(), task.cancel
        if self._ending == "scope":
            scope = importlib.import_module("anyio").CancelScope()
            cancel = scope.cancel
        self._watch_queue(cancel=lambda: loop.call_soon_threadsafe(cancel))
        with contextlib.suppress(LockNotAcquiredError, asyncio.CancelledError), scope:
            await self._subject.acall(self._lock, hold)
        self._stop()

    def _watch_queue(self, cancel):
        def watch():
            while not stats(self._client)["queued_now"]:
                time.sleep(0.002)
            if self._ending in ("cancel", "scope"):
                cancel()
            elif self._ending != "timeout":
                self._channel.tell("queued")

        threading.Thread(target=watch, daemon=True).start()

    def _hold(self, handle):
        if self._ending == "acquire":
            self._stop()
        self._channel.tell("entered")
        self._channel.expect("leave")
        _core._skip(LONG_HOLD)


def freeze():
    # Sent to the process, the signal could let this thread run on for a moment.
    signal.pthread_kill(threading.get_ident(), signal.SIGSTOP)


def fork_call(subject, client, port, name, ending, stop, loop_kind):
    """Make one call in a new process, and return its ID. `stop` is "exit" or "freeze"."""
    if pid := os.fork():
        return pid
    try:
        stops = {"exit": lambda: os._exit(0), "freeze": freeze}
        call = Call(subject, client, name, Channel(port, name), ending, stops[stop])
        if subject.threaded:
            call.in_thread()
        else:
            importlib.import_module(loop_kind).run(call.in_task())
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)
