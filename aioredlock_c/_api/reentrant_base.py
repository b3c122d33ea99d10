"""What RLock, MultiLock, ReadWriteLock and their Hold share in both forms."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Mapping, Sequence
from typing import NoReturn, SupportsIndex

from .. import _arguments
from .._arguments import LockName, Seconds
from .._clients.types import Client
from .._compat.frames import Scope
from .._holds.group import Algorithm, HoldGroup
from .._holds.key import KeyHold, Mutex
from .._holds.owners import Caller, Mode
from .._options import DEFAULT_STALL_LIMIT, DEFAULT_TTL, LockOptions, WaitPolicy, lock_options
from .._primitives.all_of.primitive import acquire_all, acquire_one
from .._primitives.read_write.holds import ReaderHold
from .._primitives.read_write.primitive import ReadWrite, check_supported, has_readers
from .._queries.prefixes import decoded
from .._queries.queries import key_exists
from .._queries.runner import Runner
from .._transport.detect import pools_of
from ..exceptions import LockError, LockNotAcquiredError, lock_error
from . import holding
from .hold_table import Entry, HandleT, HoldTable
from .shared_base import SharedBase

NAMES_SHOWN = 3  # of a MultiLock, in messages and events


def reentrant_options(
    lock: object,
    unknown: Mapping[str, object],
    blocking: bool,
    lease: Seconds | None,
    blocking_timeout: Seconds | None,
    raise_on_release_error: bool,
    yield_to_pollers: bool,
    stall_limit: Seconds = DEFAULT_STALL_LIMIT,
) -> LockOptions:
    """Validate the keyword arguments of `lock`'s constructor. Raises TypeError or ValueError."""
    _arguments.reject_unknown(type(lock).__name__, unknown, always_renewed=True)
    _check_blocking(blocking)
    return lock_options(
        blocking=blocking is not False,
        lease=lease,
        blocking_timeout=_arguments.wait_timeout(blocking_timeout),
        raise_on_release_error=raise_on_release_error,
        stall_limit=stall_limit,
        yield_to_pollers=yield_to_pollers,
    )


def _check_blocking(blocking: object) -> None:
    if blocking is not None and not isinstance(blocking, bool):
        raise TypeError(
            f"blocking must be True or False, not {type(blocking).__name__}: "
            "use blocking_timeout=... to limit the wait"
        )


class RLockKind:
    """Marks both forms of RLock, for `watch_locks`."""


class MultiLockKind:
    """Marks both forms of MultiLock."""


class ReadWriteKind:
    """Marks both forms of ReadWriteLock."""


class _NotCopyable:
    def __reduce_ex__(self, protocol: SupportsIndex) -> NoReturn:
        raise TypeError(
            f"cannot copy or pickle {type(self).__name__}: a lease belongs to one object in one process. "
            "Create a new lock with the same name"
        )


class ReentrantBase(SharedBase[HoldGroup, HandleT], _NotCopyable):
    """An RLock, a MultiLock, or one side of a ReadWriteLock."""

    names: tuple[str, ...] = ()
    _arl_part_of: type | None = None  # the class of that ReadWriteLock

    def __init__(
        self, redis: Client, names: Sequence[str | bytes], options: LockOptions, on_lost: object, mode: Mode
    ) -> None:
        _arguments.check_on_lost(on_lost, threaded=self._arl_threaded)
        pools_of(redis, self._arl_threaded)
        self.redis = redis
        if len(names) == 1:
            self.name = decoded(redis, names[0])
            self.names = (self.name,)
        else:
            self.names = tuple(sorted({decoded(redis, name) for name in names}))
            hidden = len(self.names) - NAMES_SHOWN
            self.name = ", ".join(self.names[:NAMES_SHOWN]) + (f" and {hidden} more" if hidden > 0 else "")
        if mode != "exclusive":
            check_supported(redis, self.name)
        self._arl_given_names, self._arl_options, self._arl_mode = names, options, mode
        self._arl_table = HoldTable()

    def __repr__(self) -> str:
        kind = type(self).__name__ if self._arl_mode == "exclusive" else f"ReadWriteLock.{self._arl_mode}"
        return f"<{kind} name={self.name!r}>"

    def _arl_wait(self, blocking: bool | None, blocking_timeout: Seconds | None) -> WaitPolicy:
        _check_blocking(blocking)
        return self._arl_options.resolve_wait(blocking, _arguments.wait_timeout(blocking_timeout))

    def _arl_names(self) -> Sequence[str | bytes]:
        return self._arl_given_names

    def _arl_algorithm(self, server_keys: Sequence[str]) -> Algorithm:
        if len(server_keys) > 1:
            mutexes = [
                Mutex(self.redis, decoded(self.redis, name), key, self._arl_options)
                for name, key in zip(self._arl_given_names, server_keys, strict=True)
            ]
            return functools.partial(acquire_all, mutexes)
        name = decoded(self.redis, self._arl_given_names[0])
        mutex = Mutex(self.redis, name, server_keys[0], self._arl_options)
        if self._arl_mode == "exclusive":
            return functools.partial(acquire_one, mutex)
        lock = ReadWrite(mutex, self._arl_options.timeout or DEFAULT_TTL)
        return lock.acquire_read if self._arl_mode == "read" else lock.acquire_write

    def _arl_new_hold(
        self, server_keys: Sequence[str], caller: Caller, wait: WaitPolicy, scope: Scope, in_block: bool
    ) -> Awaitable[HoldGroup | None]:
        algorithm = self._arl_algorithm(server_keys)
        return HoldGroup(self.redis, self.name, scope).acquire(algorithm, caller, wait)

    def _arl_new_entry(
        self, hold: HoldGroup, caller: Caller, scope: Scope, in_block: bool
    ) -> Entry[HoldGroup, HandleT]:
        for key in hold.holds:
            if len(key.users) == 1:  # not re-entered
                for part in key.parts():
                    part.in_block, part.scope, part.caller = in_block, scope, caller.ref
                    self._arl_key_acquired(part)
        return Entry(hold, caller.ref, scope, in_block)

    async def _arl_is_held(self, runner: Runner) -> bool:
        """Implement `locked()`."""
        if self._arl_mode == "read":
            key = await self._arl_server_key(self._arl_given_names[0], runner)
            return await runner.on_loop(functools.partial(has_readers, self.redis, key))
        for name in self._arl_given_names:
            if await runner.query(self.redis, key_exists(name)):
                return True
        return False

    def _arl_key_acquired(self, hold: KeyHold) -> None:
        """Let the form register a new key."""

    def _arl_not_acquired_error(self) -> LockNotAcquiredError:
        cause = {
            "exclusive": "somebody else has it"
            if len(self.names) == 1
            else "somebody else has one of its keys",
            "read": "a writer has it or is waiting for it",
            "write": "a reader or another writer has it",
        }[self._arl_mode]
        return holding.not_acquired_error(self.redis, self.name, self._arl_options, cause)

    def _arl_not_held_error(self) -> LockError:
        caller = "thread" if self._arl_threaded else "task"
        text = f"is not held by this {caller} through this object: call release() on the Hold that acquire() returned"
        return lock_error(LockError, self.redis, self.name, text)


class HoldBase(_NotCopyable):
    """The public face of a `HoldGroup`."""

    def __init__(self, group: HoldGroup, options: LockOptions) -> None:
        self._arl_group, self._arl_options = group, options

    @property
    def name(self) -> str:
        """The lock's name. For a `MultiLock`, it lists the first three keys."""
        return self._arl_group.key

    def is_locked(self) -> bool:
        """Check whether this acquisition still holds the lock, without I/O.

        Returns:
            `True` if it has not been released and the lease of every key is still valid.
        """
        return self._arl_group.remaining() > 0

    def remaining(self) -> float:
        """Return the time left on the lease that ends first, without I/O.

        Returns:
            The seconds for which every key stays held even without a renewal, or 0.0 if the lock is not held.
        """
        return self._arl_group.remaining()

    def ensure_held(self, seconds: Seconds | None = None) -> None:
        """Raise an exception unless every key of the lock is held.

        The check uses the local lease and does no I/O, so call it before each step that needs mutual exclusion.

        Args:
            seconds: How much of the lease must remain, from 0.05 to 1e9 seconds. `None` accepts any amount. While
                renewals succeed, about two thirds of the lease or more remain.

        Raises:
            LockLostError: The lock is not held, or less than `seconds` of the lease remains.
            TypeError: `seconds` is not a duration.
            ValueError: `seconds` is out of range.
        """
        holding.ensure_held(self._arl_group, seconds)

    def __repr__(self) -> str:
        return f"<Hold name={self.name!r} {holding.state_text(self.remaining())}>"

    async def _arl_fence(self, name: LockName | None, runner: Runner) -> int:
        group, holds = self._arl_group, self._arl_group.holds
        holding.ensure_held(group)
        if isinstance(holds[0], ReaderHold):
            raise ValueError(
                f"lock {self.name!r}: a reader has no fencing token; only the write lock has one"
            )
        if name is not None:
            wanted = decoded(group.redis, _arguments.lock_name(name))
            holds = [hold for hold in holds if hold.name == wanted]
        if len(holds) != 1:
            raise ValueError(f"name must be one of the lock's names ({self.name}), not {name!r:.200}")
        token = await holding.fence(holds[0], runner)
        holding.ensure_held(group)
        return token
