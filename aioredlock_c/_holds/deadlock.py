"""Detect a task or thread that waits for a key which it holds itself."""

from __future__ import annotations

import asyncio
import functools
import weakref
from collections.abc import Callable
from typing import TypeAlias

from .. import _core
from .._clients.types import Client
from .._log import log
from .._queries.queries import key_value, send
from .._session.session import Session

CONFIRM_DELAY = 0.02  # seconds until a suspected self-deadlock is confirmed; a faster acquire needs no query
CONFIRM_RETRY_DELAY = 1.0  # seconds before a confirmation that has failed is repeated
GENERATOR_DELAY = 1.0  # seconds of waiting for the caller's own suspended generator before a warning

_Hold: TypeAlias = _core.CoreHold[Client, Session]


def check_self_wait(
    waiting: _Hold, held: _Hold, advice: str, *, unlimited: bool, same_lock: bool, suspended: bool
) -> None:
    """Fail a wait that can never end, and log one that probably cannot succeed.

    Args:
        waiting: The acquisition that has just started.
        held: A hold of the same owner on a key of the same name, possibly on another server.
        advice: What the owner of `held` can do instead.
        unlimited: The wait has no timeout.
        same_lock: Both belong to one lock object.
        suspended: `held` belongs to a suspended generator, which something else may resume or close.

    Raises:
        RuntimeError: The deadlock is certain without asking the server.
    """
    # Another thread may end the block at any moment. It becomes the `caller` first, so that is read after `in_block`.
    is_thread, in_block = waiting.thread is not None, held.in_block
    if is_thread and held.caller is not waiting.caller:
        return  # another thread is ending the block, or the holder was an earlier thread with the same ID
    if suspended and (in_block or not is_thread):
        return _Confirmation(waiting, held, _log_wait_for_generator).schedule(GENERATOR_DELAY)
    # Outside of a block, a hold can end without its owner: by its timeout, or in asyncio because another task releases
    # it through the other lock object.
    needs_owner = in_block or (held.options.renewed and (is_thread or same_lock))
    fatal = unlimited and needs_owner
    if is_thread and not fatal:
        return  # threads commonly wait for the expiry of a lock that they never release
    if held.session is not waiting.session or not held.options.renewed:
        # A second client may use another server, and a key that is not renewed may have been deleted unnoticed.
        react = functools.partial(_fail if fatal else _log_futile_wait, advice=advice)
        _Confirmation(waiting, held, react).schedule(CONFIRM_DELAY)
    elif fatal:
        raise _deadlock_error(waiting, advice)
    else:
        _log_futile_wait(waiting, advice)


class _Confirmation:
    """Calls `react` if, after a delay, `waiting` still waits and its key on the server has the token of `held`."""

    def __init__(self, waiting: _Hold, held: _Hold, react: Callable[[_Hold], None]) -> None:
        self._waiting, self._held, self._react = weakref.ref(waiting), weakref.ref(held), react

    def schedule(self, delay: float) -> None:
        asyncio.get_running_loop().call_later(delay, self._send)

    def _send(self) -> None:
        waiting = self._waiting()
        if waiting is not None and waiting.waiting and waiting.session is not None:
            # The timer has kept the context of the acquire, on which the client's key prefix may depend.
            task = asyncio.ensure_future(send(waiting.redis, key_value(waiting.name)))
            task.add_done_callback(self._on_reply)
            waiting.session.adopt(task)

    def _on_reply(self, task: asyncio.Task[bytes | None]) -> None:
        if task.cancelled():
            return
        if task.exception() is not None:
            return self.schedule(CONFIRM_RETRY_DELAY)
        waiting, held = self._waiting(), self._held()
        if waiting and held and waiting.waiting and held.remaining() > 0 and task.result() == held.value:
            self._react(waiting)


def _fail(waiting: _Hold, advice: str) -> None:
    waiting.fail_acquire(_deadlock_error(waiting, advice))


def _kind_of(waiting: _Hold) -> str:
    return "task" if waiting.thread is None else "thread"


def _deadlock_error(waiting: _Hold, advice: str) -> RuntimeError:
    return RuntimeError(
        f"lock {waiting.key!r} is already held by the current {_kind_of(waiting)}, which would wait forever "
        f"(deadlock). {advice}. If another {_kind_of(waiting)} is going to end the block, as with an ExitStack "
        "that you hand over, use acquire() and release() instead"
    )


def _log_futile_wait(waiting: _Hold, advice: str) -> None:
    log.warning(
        "lock %r is already held by the current task, which is waiting for it again. %s",
        waiting.key,
        advice,
    )


def _log_wait_for_generator(waiting: _Hold) -> None:
    log.warning(
        "lock %r is already held by the current %s, which is waiting for it again. A suspended generator has the "
        "lock: the wait succeeds only if something else resumes or closes that generator",
        waiting.key,
        _kind_of(waiting),
    )
