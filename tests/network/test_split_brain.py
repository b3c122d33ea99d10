"""A partition isolates the primary together with the holders, and the sentinels promote a replica."""

import pytest
from chaos.claims import check_claims
from chaos.clock import now
from contract.subjects import ALL

from network.clients import Client, all_claims, all_events, finish
from network.jobs import Job, Route
from network.waiting import wait_until

pytestmark = pytest.mark.mutual_exclusion

LEASE = 4  # seconds
# protect_locks() does not support ReadWriteLock. A decorated function cannot record its lease while it runs.
SUBJECTS = [subject for subject in ALL if not subject.side and not subject.is_decorator]
JOBS = [Job(subject, str(subject), LEASE) for subject in SUBJECTS]


def run_split_brain(network, servers, log_directory, *, protected):
    """Return the claims of both sides, after the partition has healed and each job has acquired its lock again."""
    servers.start_with_sentinels()
    route = Route([host.address for host in servers.hosts], sentinel=True, protected=protected)
    # The minority takes all permits of each semaphore, so that one more holder exceeds the limit.
    minority_jobs = [job for job in JOBS for _ in range(job.subject.limit)]
    minority = Client(network.add_host(), route, minority_jobs, log_directory)
    minority.wait_until_all_jobs_hold()
    majority = Client(network.add_host(), route, JOBS, log_directory)
    (primary,) = servers.primaries()
    queue = f"{JOBS[0].name}:arl-queue"
    wait_until(lambda: servers.admins[primary].exists(queue), "the majority waits on the primary")

    replicas = [host for host in servers.hosts if host is not primary]
    network.partition([primary, minority.host], [*replicas, majority.host])
    wait_until(lambda: len(servers.primaries()) > 1, "a replica is promoted")
    # Only the new primary can have granted or renewed a lease that lasts this long.
    majority.wait_until_all_jobs_hold(after=now() + LEASE)

    network.heal()
    servers.wait_until_settled()
    clients = [minority, majority]
    finish(clients)
    assert all_events(clients, "unexpected") == []
    return all_claims(clients)


def test_protected_locks_never_have_too_many_holders(network, servers, tmp_path):
    claims = run_split_brain(network, servers, tmp_path, protected=True)
    assert check_claims(claims, journal=[]) == []


def test_every_unprotected_lock_gets_too_many_holders(network, servers, tmp_path):
    """This control shows that the scenario is dangerous, and that the checker detects its overlaps."""
    claims = run_split_brain(network, servers, tmp_path, protected=False)
    for subject in SUBJECTS:
        assert check_claims([claim for claim in claims if claim.subject == subject], journal=[]), subject
