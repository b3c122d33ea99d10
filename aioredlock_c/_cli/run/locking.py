"""Connect to the server, and hold the lock or permit that the options of `run` describe."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager

from redis.asyncio import Redis, RedisCluster

from ... import protect_locks
from ..._admin.database import Database
from ..._admin.errors import CommandError
from ..._clients.errors import is_permanent, is_transient
from ..._compat import clock
from ..._keys import AT_LEAST_SUFFIX
from ...exceptions import LockLostError
from ...lock import Lock
from ...semaphore import Semaphore
from .. import sentinels
from ..mistakes import describe_failure, explaining_mistakes
from ..urls import SOCKET_TIMEOUT, normalized
from .options import RunOptions
from .outcome import report

RETRY_DELAY = 0.5  # seconds between attempts to reach the server for the first time


class TooSoonError(Exception):
    """The interval that another run has begun with `--at-least` has not ended."""


@asynccontextmanager
async def holding(
    client: Redis, options: RunOptions, on_lost: Callable[[Lock, LockLostError], None]
) -> AsyncIterator[tuple[Lock, int]]:
    """Hold the lock for the block, and close the client afterwards.

    Args:
        client: A client for `options.url`.
        options: Which lock to acquire, and how long to wait.
        on_lost: Called if the lease is lost.

    Yields:
        The lock or permit, with a lease that has just been renewed, and its fencing token.

    Raises:
        LockNotAcquiredError: The lock was in use.
        TooSoonError: The interval of `--at-least` has not ended.
        LockLostError: The lease was lost.
        RedisError: The server was unavailable, has refused, or is in a grace period.
    """
    deadline = clock.monotonic() + (math.inf if options.wait is None else options.wait)
    async with AsyncExitStack() as stack:
        redis: Redis | RedisCluster = await stack.enter_async_context(sentinels.closing(client))
        if await _is_cluster(client, options.url, deadline):
            redis = await stack.enter_async_context(_cluster_client(options.url))
        if options.replicas is not None:
            protect_locks(redis, replicas=options.replicas, grace=options.grace)
        while True:
            try:
                held = await stack.enter_async_context(_fenced(redis, options, deadline, on_lost))
                break
            except Exception as error:
                # The fencing token needs the client's own connections, which follow a failover later than the lock.
                if (
                    not (isinstance(error, LockLostError) or is_transient(error))
                    or clock.monotonic() >= deadline
                ):
                    raise
            await asyncio.sleep(RETRY_DELAY)
        if options.at_least is not None:
            await _begin_interval(redis, options.name, options.at_least)
        yield held


@asynccontextmanager
async def _fenced(
    redis: Redis | RedisCluster,
    options: RunOptions,
    deadline: float,
    on_lost: Callable[[Lock, LockLostError], None],
) -> AsyncIterator[tuple[Lock, int]]:
    wait = None if options.wait is None else max(deadline - clock.monotonic(), 0)
    name, lease = options.name, options.lease
    async with (
        Lock(redis, name, blocking_timeout=wait, lease=lease, on_lost=on_lost)
        if options.limit is None
        else Semaphore(redis, name, options.limit, blocking_timeout=wait, lease=lease, on_lost=on_lost)
    ) as lock:
        await lock.reacquire()  # a grant from the queue may have only a fifth of its lease left
        yield lock, await lock.fence()


async def _is_cluster(client: Redis, url: str, deadline: float) -> bool:
    """Ask the server, and outlast an outage until the deadline. A guess would give a cluster's lock the wrong keys."""
    has_reported = False
    while True:
        try:
            async with explaining_mistakes(client), Database(client) as database:
                return database.is_cluster
        except Exception as error:
            if is_permanent(error, has_worked=False) or (left := deadline - clock.monotonic()) <= 0:
                raise
            if not has_reported:
                has_reported = True
                report(f"waiting for {await describe_failure(url, client, error)}")
        await asyncio.sleep(min(left, RETRY_DELAY))


def _cluster_client(url: str) -> RedisCluster:
    if (url := normalized(url)).startswith("unix:"):
        raise CommandError(
            "run cannot reach a cluster through a Unix socket; use redis://HOST:PORT of a node"
        )
    return RedisCluster.from_url(url, socket_timeout=SOCKET_TIMEOUT, socket_connect_timeout=SOCKET_TIMEOUT)


async def _begin_interval(redis: Redis | RedisCluster, name: str, seconds: float) -> None:
    """Acquire the timed lock that `locked(at_least=...)` uses too, and leave it to expire."""
    marker = Lock(redis, name + AT_LEAST_SUFFIX, timeout=seconds, yield_to_pollers=False)
    if not await marker.acquire(blocking=False):
        raise TooSoonError
