"""Works around a fault of Wine 8 that would make these tests hang now and then."""

from __future__ import annotations

import asyncio.proactor_events
import asyncio.selector_events
import sys
import threading


def is_wine():
    if sys.platform != "win32":
        return False
    import ctypes  # the CPython for musl lacks it

    return hasattr(ctypes.cdll.ntdll, "wine_get_version")


def serialize_wakeups():
    """Let only one thread at a time wake an event loop.

    Wine rejects a non-blocking send with WSAEWOULDBLOCK while another thread is sending on the same socket. asyncio
    takes that for a full buffer and drops the wake-up, so a callback from `call_soon_threadsafe` may never run.
    """
    sending = threading.RLock()

    def serialized(write):
        def write_alone(loop):
            with sending:
                write(loop)

        return write_alone

    for base in (
        asyncio.proactor_events.BaseProactorEventLoop,
        asyncio.selector_events.BaseSelectorEventLoop,
    ):
        base._write_to_self = serialized(base._write_to_self)
