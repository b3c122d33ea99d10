"""Limit what the calling thread of a synchronous lock does itself, so that Linux tests the other systems' paths too.

AIOREDLOCK_TEST_CALLERS selects the mode of a test run and of its child processes:

    socket  the default: callers run the engine, and on Linux they read and write a plain socket
    engine  callers run the engine, and the I/O thread does all I/O, as with TLS or on macOS and Windows
    none    every operation runs on the I/O thread, as under gevent
"""

import importlib
import os
import sys
from importlib.machinery import PathFinder
from pathlib import Path

VARIABLE = "AIOREDLOCK_TEST_CALLERS"
_NO_SOCKET = {"aioredlock_c._session.session": ("Session", "_share_socket")}
_NO_ENGINE = {"aioredlock_c._io_thread.thread": ("IOThread", "admits_caller")}
MODES = {"socket": {}, "engine": _NO_SOCKET, "none": _NO_SOCKET | _NO_ENGINE}  # the methods to disable


def selected():
    """Return the mode of this run. Raises LookupError for an unknown one."""
    mode = os.environ.get(VARIABLE) or "socket"
    if mode not in MODES:
        raise LookupError(f"{VARIABLE} must be one of {', '.join(MODES)}, not {mode!r}")
    return mode


def _disable(module, mode, patch):
    owner, method = MODES[mode][module.__name__]
    getattr(getattr(module, owner), method)  # after a renaming, all modes would silently be the same
    patch(getattr(module, owner), method, lambda *_: False)


def limit(mode, patch=setattr):
    """Apply a mode to the connections that this process makes from now on."""
    for name in MODES[mode]:
        _disable(importlib.import_module(name), mode, patch)


def limit_children(environment):
    """Make the Python processes with this environment call `limit_on_import`."""
    startup = str(Path(__file__).with_name("startup"))
    environment["PYTHONPATH"] = os.pathsep.join(filter(None, [startup, environment.get("PYTHONPATH")]))


def limit_on_import():
    """Like `limit`, but import nothing: programs that use gevent depend on the order of their imports."""
    mode = selected()

    class Finder:
        @staticmethod
        def find_spec(name, path, target=None):
            if name not in MODES[mode] or (spec := PathFinder.find_spec(name, path)) is None:
                return None
            execute = spec.loader.exec_module

            def execute_and_disable(module):
                execute(module)
                _disable(module, mode, setattr)

            spec.loader.exec_module = execute_and_disable
            return spec

    sys.meta_path.insert(0, Finder)
