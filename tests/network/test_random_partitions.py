"""Every lock type keeps its guarantees under random partitions, and recovers from them."""

import itertools
import random
import time
from collections import Counter
from dataclasses import replace

import pytest
from chaos.claims import check_claims
from chaos.clock import now
from contract.subjects import ALL

from network.clients import Client, all_claims, all_events, finish
from network.jobs import Job, Route
from network.waiting import wait_until, wait_until_empty

pytestmark = pytest.mark.mutual_exclusion

LEASE = 3  # seconds
WAIT_TIMEOUTS = 0, 0.3, 2, 8  # seconds
HOLD_TIMES = 0, 0.02, 0.1, 0.3, 0.3, LEASE + 1  # seconds
DIRECTIONS = "both directions", "requests", "replies"
SPLIT_BRAIN = "split brain"
# Seconds by which an acquire may exceed its wait timeout. The first attempt has the client's own timeouts, which add
# up to 7.5 s, and a lock can need several steps.
MAX_WAIT_OVERRUN = 30
# Each form has a lock connection, and at most either one pooled connection for each of its four fenced jobs, or a
# subscription and a pooled connection to each of three sentinels.
MAX_SOCKETS = 2 * (1 + 6)


def jobs_for(subjects, *, fenced):
    """Return the jobs of one client. Lock types that can exclude each other share their keys."""
    jobs = []
    for subject in subjects:
        job = Job(subject, subject.kind, LEASE, wait_timeouts=WAIT_TIMEOUTS, hold_times=HOLD_TIMES)
        if subject.kind == "lock":
            jobs.append(replace(job, fenced=fenced))
            jobs.append(replace(job, name="timed", renewed=False, fenced=fenced))
        elif subject.kind == "decorator":
            jobs.append(replace(job, name="lock"))
        elif subject.kind == "rlock":
            jobs.append(replace(job, name="multi:b", fenced=fenced))
        elif subject.side:
            jobs.append(replace(job, name="read_write", fenced=fenced and subject.side == "write"))
        elif subject.kind == "large_semaphore":  # it takes more and longer holds to use all its permits
            jobs += [replace(job, hold_times=(0.5, 1, LEASE + 1))] * 3
        else:
            jobs.append(job)
    return jobs


def was_full(claims, kind):
    """Return whether all permits of a semaphore were held at some time."""
    permits = [claim for claim in claims if claim.subject.kind == kind]
    return any(
        sum(other.begin <= claim.begin < other.end for other in permits) >= claim.subject.limit
        for claim in permits
    )


def start_clients(network, routes, jobs, log_directory, seed):
    """Start a client for each route on a new host. The last host also loses some packets all the time."""
    clients = [Client(network.add_host(), route, jobs, log_directory, seed) for route in routes]
    network.make_lossy(clients[-1].host)
    wait_until(lambda: all(client.claims() for client in clients), "every client has held a lock")
    # The check of a semaphore's limit proves nothing unless the clients can reach that limit.
    wait_until(lambda: was_full(all_claims(clients), "small_semaphore"), "the small semaphore is full")
    wait_until(lambda: was_full(all_claims(clients), "large_semaphore"), "the large semaphore is full")
    return clients


def inject_partitions(network, servers, clients, partitions, seed):
    """Apply each pair of a kind and a duration once, in random order and to random clients."""
    dice = random.Random(seed)
    client_hosts = [client.host for client in clients]
    for kind, seconds in dice.sample(partitions, len(partitions)):
        victims = dice.sample(client_hosts, dice.randrange(1, len(client_hosts)))
        print(f"{now():.1f}: {kind} for {seconds} s: {victims}")
        if kind == "requests":
            network.block(victims, servers.hosts)
        elif kind == "replies":
            network.block(servers.hosts, victims)
        elif kind == SPLIT_BRAIN:
            isolated = victims + servers.primaries()[:1]
            network.partition(
                isolated, [host for host in servers.hosts + client_hosts if host not in isolated]
            )
        else:
            network.partition(victims, servers.hosts)
        time.sleep(seconds)
        network.heal()
        time.sleep(dice.uniform(0.5, 5))


def leftover_keys(servers):
    """Return the keys of holders, and any auxiliary keys that would never expire."""
    admin = servers.admins[servers.primaries()[0]]

    def may_stay(key):
        # By design, neither the keys of protect_locks() nor the set of reader IDs expire.
        if key.startswith("arl-term") or key.endswith(":arl-readers"):
            return True
        is_lock = ":arl-" not in key or ":arl-readers:" in key or key.endswith(":arl-turn")
        return not is_lock and admin.pttl(key) != -1

    return [key for key in admin.keys() if not may_stay(key)]


def check_history(clients):
    claims = all_claims(clients)
    errors = Counter(error for _, _, error in all_events(clients, "failed"))
    print(f"{len(claims)} holds; errors: {dict(errors)}")
    assert check_claims(claims, journal=[]) == []
    assert all_events(clients, "unexpected") == []
    for label, _, waited, wait_timeout in all_events(clients, "waited"):
        assert waited < wait_timeout + MAX_WAIT_OVERRUN, label
    assert errors["ConnectionError"] + errors["TimeoutError"] > 0, "the partitions have had no effect"


def check_fencing_tokens(clients):
    latest = {}
    for label, _, (key,), token in all_events(clients, "fenced"):
        assert token > latest.get(key, 0), label
        latest[key] = token
    assert latest.keys() == {"lock", "timed", "multi:b", "read_write"}


def check_nothing_is_left(servers, clients):
    wait_until_empty(lambda: leftover_keys(servers), "no key is left")
    wait_until(
        lambda: all(client.count_sockets() <= MAX_SOCKETS for client in clients),
        f"no client has more than {MAX_SOCKETS} sockets",
    )
    print(f"Open sockets: {[client.count_sockets() for client in clients]}")


def test_one_server(network, servers, seed, tmp_path):
    route = Route([servers.start_single().address])
    routes = [route, replace(route, retries=True), replace(route, timeout=1), route]
    clients = start_clients(network, routes, jobs_for(ALL, fenced=True), tmp_path, seed)

    # The longest partitions outlast both the lease and the clients' default timeouts.
    partitions = list(itertools.product(DIRECTIONS, (0.5, 2, 4, 8)))
    inject_partitions(network, servers, clients, partitions, seed)
    finish(clients)

    check_history(clients)
    check_fencing_tokens(clients)
    check_nothing_is_left(servers, clients)


def test_sentinel_with_protected_locks(network, servers, seed, tmp_path):
    servers.start_with_sentinels()
    route = Route([host.address for host in servers.hosts], sentinel=True, protected=True)
    routes = [route, route, replace(route, timeout=1), route]
    # protect_locks() does not support ReadWriteLock, and does not order the fencing tokens of an isolated primary.
    jobs = jobs_for([subject for subject in ALL if not subject.side], fenced=False)
    clients = start_clients(network, routes, jobs, tmp_path, seed)

    partitions = [*itertools.product(DIRECTIONS, (1, 6)), (SPLIT_BRAIN, 8), (SPLIT_BRAIN, 15)]
    inject_partitions(network, servers, clients, partitions, seed)
    servers.wait_until_settled()
    finish(clients)

    check_history(clients)
    check_nothing_is_left(servers, clients)
