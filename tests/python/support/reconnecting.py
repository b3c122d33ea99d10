"""A program that disconnects a lock's connection repeatedly and reports the resources of its process."""

from __future__ import annotations

import asyncio
import gc
import json
import logging
import os
import socket
import ssl
import sys
import threading
import traceback
from contextvars import Context
from typing import Any

import psutil

from aioredlock_c import _core
from aioredlock_c._session import connector, outage, watchdog
from aioredlock_c._transport import sentinel
from aioredlock_c._transport.direct import DirectRoute
from support.client_kinds import Endpoints, Kind, resolved
from support.waiting import aeventually

WARM_UP = 10  # reconnects that fill caches
IDLE_TIMEOUT = 30  # seconds for the other threads to finish their work


class CallDepth:
    """Record the deepest stack on which a socket or a TLS session is created."""

    def __init__(self) -> None:
        self.deepest = 0
        for owner, name in (socket.socket, "__init__"), (ssl.SSLContext, "wrap_bio"):
            setattr(owner, name, self._recording(getattr(owner, name)))

    def _recording(self, method: Any) -> Any:
        def record(*arguments: Any, **options: Any) -> Any:
            self.deepest = max(self.deepest, sum(1 for _ in traceback.walk_stack(sys._getframe())))
            return method(*arguments, **options)

        return record


class OtherThreads:
    """Tell whether the package's threads have finished the work that an acquire starts but does not wait for.

    A thread that is behind changes the number of objects by as much as a leak would.
    """

    def __init__(self, kind: Kind) -> None:
        self._is_subscribing = kind.topology == "sentinel"
        on_report = sentinel.SentinelRoute._on_report

        def note(route: sentinel.SentinelRoute, asked: DirectRoute, address: tuple[str, int]) -> None:
            on_report(route, asked, address)
            self._is_subscribing = False

        sentinel.SentinelRoute._on_report = note

    def are_idle(self) -> bool:
        # A helper thread, which `threading` does not list, keeps the connection object of its handshake until it exits.
        helpers = sys._current_frames().keys() - {thread.ident for thread in threading.enumerate()}
        # With Sentinel, each connection attempt queues a callback for the watchdog.
        running = watchdog._service._watchdog
        has_callbacks = running is not None and running._loop._ready
        return not helpers and not has_callbacks and not self._is_subscribing


async def measure(kind: Kind, at: Endpoints, name: str, reconnects: int) -> None:
    """Print the resources in use before and after the reconnects, as JSON."""
    logging.disable(logging.WARNING)
    connector.MIN_ATTEMPT_INTERVAL = outage.BASE_BACKOFF = 0.0001  # reconnect without backoff
    sentinel.RELEASE_REPLAY_WINDOW = 0  # the log of recent commands would grow with the machine's speed
    # Most libraries would load the system's CAs for each connection.
    os.environ["SSL_CERT_FILE"] = at.authority
    depth, other_threads, process = CallDepth(), OtherThreads(kind), psutil.Process()

    async def usage_after(count: int) -> dict[str, int]:
        for _ in range(count):
            await disconnect()
            assert await resolved(lock.acquire())
            await resolved(lock.release())
        await aeventually(other_threads.are_idle, IDLE_TIMEOUT, "a helper thread or the watchdog stays busy")
        await asyncio.sleep(0)  # runs the callbacks of disconnects that finished without suspending
        gc.collect()
        sys._clear_type_cache()  # it retains attribute names
        return {
            # Event loops discard cancelled timers, each with a context, in batches.
            "objects": sum(type(each) not in (asyncio.TimerHandle, Context) for each in gc.get_objects()),
            "blocks": sys.getallocatedblocks(),
            "resident bytes": process.memory_info().rss,
            "call depth": depth.deepest,
            "threads": process.num_threads(),
            "descriptors": process.num_fds(),
            "reconnects": sum(session._counts()["reconnects"] for session in _core._sessions()),
        }

    async with kind.opened(at) as client:
        lock = kind.lock(client, name)
        print(json.dumps([await usage_after(WARM_UP), await usage_after(reconnects)]))


async def disconnect() -> None:
    """Abort the connection of each session. The client's own connections stay open."""

    async def abort(session: Any) -> None:
        if (link := session._link) is None:  # its client has been collected meanwhile
            return
        link.transport.abort()
        while session._link is link:
            await asyncio.sleep(0)

    for session in _core._sessions():
        if getattr(session, "_link", None) is not None and session.loop.is_running():
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(abort(session), session.loop))
