"""What each client must achieve once the servers are healthy. Every check raises ClientError if it fails."""

from __future__ import annotations

import itertools
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, wait
from dataclasses import replace

from contract.subjects import KINDS

import aioredlock_c.sync
from aioredlock_c._keys import queue_key
from chaos.clock import now
from chaos.recovery.clients import Address
from chaos.recovery.remote import Client, ClientError
from chaos.recovery.usage import Usage

LIMIT = 60.0  # seconds for each check; far more than a recovery or a lease takes on a busy machine
QUEUE_TIMEOUT = 2.0  # seconds for a waiter to join the queue, until the next waiter is tried
POLL_INTERVAL = 0.05  # seconds between two looks at the queue
STEADY_ACQUIRES = 240  # of each client, divided among the hash tags
MAX_THREADS = 3  # the main, watchdog and rescue threads; a synchronous client adds the I/O thread
MAX_POOLED = 32  # free connections to one server; no client has that many callers at once


def result_of(call: Future, failure: str, limit: float = LIMIT):
    if not wait([call], limit).done:
        raise ClientError(f"{failure} within {limit:.0f} s")
    return call.result()


def check_queue(client: Client, rival, tag: str) -> None:
    """The client must join the server's queue for a lock that the client `rival` holds, and then get the lock."""
    subject, deadline = replace(KINDS["lock"], threaded=client.profile.threaded), now() + LIMIT
    for attempt in itertools.count():
        name = f"{tag}queue-{client.profile}-{attempt}"
        with aioredlock_c.sync.Lock(rival, name, lease=LIMIT, blocking_timeout=LIMIT):
            waiter, retry_at = client.call("wait", subject, name), now() + QUEUE_TIMEOUT
            has_queued = False
            while not has_queued and now() < retry_at:
                time.sleep(POLL_INTERVAL)
                has_queued = rival.type(queue_key(name, cluster=True)) == b"list"
        result_of(waiter, f"did not get the released lock {name}")
        if has_queued:
            return
        if now() > deadline:
            raise ClientError(f"still polls for locks with the tag {tag} after {LIMIT:.0f} s")


def check_steadiness(client: Client) -> None:
    """A client that has recovered must not fail again. The other checks retry, so they miss occasional errors."""
    call = client.call("lock_repeatedly", STEADY_ACQUIRES)
    if errors := result_of(call, f"did not finish {STEADY_ACQUIRES} acquires"):
        raise ClientError(
            f"failed {len(errors)} of {STEADY_ACQUIRES} acquires after its recovery: {errors[0]}"
        )


def _spare_connections(usage: Usage, roles: dict[Address, str]) -> list[Address]:
    """Return the addresses of the connections beyond one for each primary and one to a sentinel."""
    needed = [address for address, role in roles.items() if role == "primary"]
    needed += [address for address in usage.connections if roles.get(address) == "sentinel"][:1]
    return list((Counter(usage.connections) - Counter(needed)).elements())


def _excess(usage: Usage, threaded: bool, roles: dict[Address, str], max_spare: int) -> Iterator[str]:
    """Describe what a client without locks uses beyond its needs."""
    if usage.threads > MAX_THREADS + threaded:
        yield f"{usage.threads} threads"
    if usage.attempts:
        yield f"connection attempts to {usage.attempts}"
    for address in (spare := _spare_connections(usage, roles)):
        is_replaced = roles.get(address) not in ("primary", "drained node")
        if len(spare) > max_spare or (is_replaced and address not in usage.known_primaries):
            yield f"a spare connection to the {roles.get(address, 'removed server')} {address}"
    for address, count in Counter(usage.pooled).items():
        if count > MAX_POOLED:
            yield f"{count} pooled connections to {address}"


def check_usage(client: Client, roles: dict[Address, str], max_spare: int) -> bool:
    """The client's threads and connections must return to normal. Return whether that needed the idle timeout.

    Until then, `max_spare` unused connections may stay, except on a server that the client knows to be replaced.
    """
    deadline = now() + LIMIT
    while True:
        usage = result_of(client.call("measure"), "did not reply")
        if not (found := list(_excess(usage, client.profile.threaded, roles, max_spare))):
            break
        if now() > deadline:
            raise ClientError(f"still has {', '.join(found)} after {LIMIT:.0f} s without locks")
    if not _spare_connections(usage, roles):
        return False
    result_of(client.call("outlast_idle_timeout"), "did not lock after an idle period")
    check_usage(client, roles, max_spare=0)
    return True
