from __future__ import annotations

import inspect
import platform
import signal
import sys
import uuid

import pytest
import wine
from forms import LOOPS, PlatformForm

import aioredlock_c


def pytest_configure(config):
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs ignore SIGINT
    if wine.is_wine():
        wine.serialize_wakeups()


def pytest_terminal_summary(terminalreporter):
    terminalreporter.line(
        f"CPython {platform.python_version()} on {sys.platform}, {aioredlock_c._core.__file__}"
    )


def pytest_pyfunc_call(pyfuncitem):
    """Run a coroutine function in its `form`."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(pyfuncitem.obj).parameters}
    pyfuncitem.funcargs["form"].run(pyfuncitem.obj(**arguments))
    return True


@pytest.fixture(params=[*LOOPS, "sync"])
def form(request):
    return PlatformForm(request.param)


@pytest.fixture
def key():
    return f"key-{uuid.uuid4().hex[:8]}"
