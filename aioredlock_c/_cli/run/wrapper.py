"""The wrapper: run the job while the lock is held, and decide on the exit status."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import signal
import sys
from collections.abc import Awaitable

from redis.asyncio import Redis

from ..._admin.errors import describe_error
from ..._compat import clock, threads
from ..._keys import AT_LEAST_SUFFIX
from ...exceptions import LockLostError, LockNotAcquiredError
from ...lock import Lock
from ...owner import LABEL_MOST, label_locks
from ..mistakes import describe_failure
from ..output import EXIT_ERROR
from ..tls import CaPathError
from ..urls import shown
from .job import FORWARDED_SIGNALS, Job
from .locking import TooSoonError, holding
from .options import RunOptions
from .outcome import EXIT_AT_MOST, EXIT_CANNOT_RUN, EXIT_LOST, EXIT_UNAVAILABLE, ReportHandler, report
from .processes import kill

if sys.platform == "win32":
    raise ImportError("Windows cannot fork")

# The guard learns of a renewal with this delay, which must be small beside the time from renewal to SIGTERM.
REPORTS_PER_LEASE = 50
MAX_REPORT_INTERVAL = 0.2  # seconds; also how long the end of a background process can go unnoticed


def run(client: Redis, options: RunOptions) -> int:
    """Run the command under its lock. This takes over the process's signals and children.

    Args:
        client: A client for `options.url` that has not connected yet.
        options: The command line.

    Returns:
        The exit status. After SIGINT, SIGTERM, SIGHUP or SIGPIPE, the process ends with that signal instead.
    """
    if options.label is not None:
        try:
            label_locks(options.label)
        except ValueError:  # its message quotes the value, which may be a misplaced password
            report(
                "--label must be printable text without spaces, such as the job's name, and have at most "
                f"{LABEL_MOST} bytes together with the host name and the process ID"
            )
            return EXIT_ERROR
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if the caller ignores it, children leave no exit status
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    logging.getLogger("aioredlock_c").addHandler(ReportHandler())
    try:
        job = Job(options.command, options.kill_delay)
    except OSError as error:
        report(f"cannot create a process for COMMAND: {error.strerror}")
        return EXIT_CANNOT_RUN
    try:
        status = _Loop().run(_Wrapper(client, options, job).run())
    finally:
        if not job.has_started:
            job.discard()
    if job.missed_signal:  # a calling script, or the rest of a pipeline, stops only if it gets the signal too
        signal.signal(job.missed_signal, signal.SIG_IGN)
        kill(-os.getpgrp(), job.missed_signal)
    # A shell leaves its loop, and systemd sees a clean stop, only if the process ends with the signal itself. Most
    # other signals would dump core.
    if -status in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGPIPE):
        signal.signal(-status, signal.SIG_DFL)
        signal.raise_signal(-status)
    return 128 - status if status < 0 else status


class _Loop(asyncio.SelectorEventLoop):
    """A loop without the default executor, which can neither work nor shut down if no thread can start."""

    async def getaddrinfo(
        self, host: bytes | str | None, port: bytes | str | int | None, **hints: int
    ) -> list[threads.AddressInfo]:
        return await threads.getaddrinfo(host, port, **hints)

    def run(self, main: Awaitable[int]) -> int:
        """Do what `asyncio.run` does, which accepts a loop only from Python 3.12 on."""
        try:
            return self.run_until_complete(main)
        finally:
            if tasks := [task for task in asyncio.all_tasks(self) if task.cancel()]:
                self.run_until_complete(asyncio.wait(tasks))
            self.run_until_complete(self.shutdown_asyncgens())
            self.close()


class _Wrapper:
    def __init__(self, client: Redis, options: RunOptions, job: Job) -> None:
        self._client, self._options, self._job = client, options, job
        self._interval = min(options.validity / REPORTS_PER_LEASE, MAX_REPORT_INTERVAL)
        self._interrupted_by = 0  # the signal that has ended the wait for the lock
        self._status = EXIT_LOST  # valid once the job has started

    async def run(self) -> int:
        """Return the exit status, or the negated number of a signal."""
        loop, task = asyncio.get_running_loop(), asyncio.create_task(self._hold_and_supervise())
        loop.add_signal_handler(signal.SIGCHLD, self._job.wake)
        for number in FORWARDED_SIGNALS:
            if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
                loop.add_signal_handler(number, self._on_signal, number, task)
        await asyncio.wait([task])
        error = None if task.cancelled() else task.exception()
        if self._interrupted_by:
            return -self._interrupted_by
        return await self._status_after(error) if isinstance(error, Exception) else self._status

    def _on_signal(self, number: int, task: asyncio.Task[None]) -> None:
        if self._job.has_started:
            self._job.forward(number)
        elif number != signal.SIGWINCH:
            self._interrupted_by = number
            task.cancel()

    async def _status_after(self, error: Exception) -> int:
        """Report an error in one line, because a traceback could show a password, and return the exit status."""
        options = self._options
        if isinstance(error, (LockNotAcquiredError, TooSoonError)):
            if options.busy_status != 0:  # cron mails any output
                cause = (
                    "is in use"
                    if isinstance(error, LockNotAcquiredError)
                    else f"was used too recently for --at-least; {options.name + AT_LEAST_SUFFIX!r} is still held"
                )
                report(f"the command was not run: {options.name!r} {cause}")
            return options.busy_status
        if not self._job.has_started:
            report(f"the command was not run: {await describe_failure(options.url, self._client, error)}")
            return EXIT_ERROR if isinstance(error, CaPathError) else EXIT_UNAVAILABLE
        report(f"{shown(options.url)}: {describe_error(error, self._client)}")
        # A key can have been deleted at any time since the last renewal. After other errors, such as an outage at the
        # release, the guard has already established whether the lease covered the command.
        was_removed = isinstance(error, LockLostError) and error.reason in ("deleted", "taken")
        return EXIT_LOST if was_removed else self._status

    async def _hold_and_supervise(self) -> None:
        options, job = self._options, self._job
        async with holding(self._client, options, lambda lock, error: job.wake()) as (lock, fence):
            if self._interrupted_by:  # the client library can swallow a cancellation
                return
            limit = clock.monotonic() + (options.at_most or math.inf)
            self._extend_deadline(lock, limit)
            lock.ensure_held(options.reserve)
            job.start({"AIOREDLOCK_KEY": lock.name, "AIOREDLOCK_FENCE": str(fence)})
            try:
                while job.is_running() and job.is_guarded() and lock.remaining() > 0:
                    self._extend_deadline(lock, limit)
                    await job.wait(self._interval)
            finally:
                ended_in_time = await job.finish(self._interval)
            if ended_in_time and job.status is not None:
                self._status = job.status
            elif job.has_lost_guard():
                report("the command was stopped because the process that guards it was killed")
            elif job.stop_at >= limit:
                report(f"the command was stopped after --at-most {options.at_most:g} s")
                self._status = EXIT_AT_MOST
            else:
                report(f"the command was stopped because {options.name!r} could not be kept")

    def _extend_deadline(self, lock: Lock, limit: float) -> None:
        # The process can be suspended between the two readings. In this order, that makes the deadline earlier.
        now = clock.monotonic()
        if (remaining := lock.remaining()) > 0:
            self._job.allow_until(min(now + remaining - self._options.reserve, limit))
