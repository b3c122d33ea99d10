"""Pause the package's background threads for a fork, and stop them at interpreter exit."""

from __future__ import annotations

import sys
import threading
from typing import Protocol

from ._compat.cpython import call_after_exit_handlers, forbid_threads
from ._compat.fork_hooks import call_after_fork_returns, register_at_fork
from ._compat.subinterpreters import IS_SUBINTERPRETER, call_before_mod_wsgi_frees_threads
from ._compat.threads import join_threads
from ._core import _fork_generation, _forked

JOIN_TIMEOUT = 1.0  # seconds that a fork waits for each thread to end
END_TIMEOUT = 3.0  # seconds that the end of a subinterpreter waits for all threads together


class Service(Protocol):
    """A background thread that starts on demand. Every method may be called when it is not running.

    A method that a signal handler has interrupted is called again.
    """

    def pause(self) -> None:
        """End the thread before a fork: the child would inherit its mutexes in a locked state."""

    def resume(self) -> None:
        """Continue in the parent after a fork."""

    def abandon(self) -> None:
        """Forget the parent's work in a forked child, without closing anything that the parent uses."""

    def stop(self) -> None:
        """Finish pending work at exit, within a time limit. All `atexit` handlers have run."""


_services: list[Service] = []
_generation = _fork_generation()  # of the process that the services' state belongs to
_forks_started = 0
_forks_finished = 0  # the value of `_forks_started` when the latest fork returned
_forking = False
_forking_thread: int | None = None  # of the latest fork


def register(service: Service) -> None:
    """Add a service. Services pause in the order of registration, and stop in reverse order."""
    _services.append(service)


def fork_count() -> int:
    """Return a number that changes with every fork, in the parent and in the child."""
    return _forks_started


def is_forking() -> bool:
    """Return whether the services are paused for a fork."""
    return _forking


def is_forking_thread() -> bool:
    """Return whether the calling thread has begun the latest fork."""
    return _forking_thread == threading.get_ident()


def notice_fork() -> None:
    """Abandon the parent's services and sessions if this is a child that has not done so yet.

    Call this before using a service: servers such as uWSGI fork without running Python's hooks.
    """
    if _generation != _fork_generation():
        abandon_services()
        _forked(False)


def abandon_services() -> None:
    """Abandon the parent's services, once per forked child."""
    global _generation, _forking, _forks_started
    if _generation != _fork_generation():
        _generation = _fork_generation()
        _forking = False
        _forks_started += 1
        for service in _services:
            service.abandon()


def _before_fork() -> None:
    global _forking, _forking_thread, _forks_started
    notice_fork()
    _forks_started += 1
    _forking, _forking_thread = True, threading.get_ident()
    for service in _services:
        service.pause()


def _after_fork_in_child() -> None:
    abandon_services()
    _forked(True)


def _after_fork_in_parent() -> None:
    global _forks_finished
    _forks_finished = _forks_started
    # The main thread resumes after os.fork() has returned, to avoid CPython's warning about threads. If another thread
    # has forked, the main thread may be blocked and the warning is unavoidable, so resume now.
    # The same applies if no Python code has called the fork: the master of uWSGI never runs any again.
    if threading.current_thread() is not threading.main_thread() or sys._getframe().f_back is None:
        _resume()


def _resume() -> None:
    """Restart the services in the parent after a fork."""
    global _forking
    # The main thread may get here late, when the next fork has begun or even in that fork's child. Do nothing then.
    if _generation == _fork_generation() and _forks_finished == _forks_started:
        _forking = False
        for service in _services:
            service.resume()


def _stop() -> None:
    """Stop the services after all `atexit` handlers. A subinterpreter must also be left without threads."""
    notice_fork()
    for service in reversed(_services):
        service.stop()
    if IS_SUBINTERPRETER:
        forbid_threads()
        join_threads(END_TIMEOUT)


def _end_threads_early() -> None:
    """End the threads before mod_wsgi frees their state. Exit handlers that use locks start them again."""
    for service in reversed(_services):
        if sys.version_info[:2] == (3, 12):  # that version starts no threads at exit, so finish the work now
            service.stop()
        else:
            service.pause()
    join_threads(END_TIMEOUT)


register_at_fork(
    before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child
)
call_after_fork_returns(_resume)
call_after_exit_handlers(_stop)
call_before_mod_wsgi_frees_threads(_end_threads_early)
