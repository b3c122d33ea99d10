"""A lock that is granted to an unreachable waiter does not stay with it for its whole TTL."""

from dataclasses import replace

import pytest
from contract.subjects import ALL

from network.clients import Client
from network.jobs import Job, Route
from network.waiting import wait_until

LEASE = 60  # seconds
MAX_STALL = (
    12  # seconds; the queue grants a lock for at most 10 s, and the next waiter must notice the expiry
)

RENEWED = [Job(each, str(each), LEASE) for each in ALL if each.kind in ("lock", "redisson", "rlock")]
TIMED = [Job(each, f"timed-{each}", LEASE, renewed=False) for each in ALL if each.kind == "lock"]
JOBS = RENEWED + TIMED


@pytest.mark.wall_clock
def test_the_next_waiter_gets_the_lock_after_about_ten_seconds(network, servers, tmp_path):
    server = servers.start_single()
    admin = servers.admins[server]

    def start_client(jobs):
        return Client(network.add_host(), Route([server.address]), jobs, tmp_path)

    def all_queues_have_length(length):
        return all(admin.llen(f"{job.name}:arl-queue") == length for job in JOBS)

    # The holder renews all its locks. On a busy machine, a timed lock could expire before the waiters have started.
    holder = start_client([replace(job, renewed=True) for job in JOBS])
    holder.wait_until_all_jobs_hold()
    unreachable = start_client(JOBS)
    wait_until(lambda: all_queues_have_length(1), "the first waiter is queued")
    healthy = start_client(JOBS)
    wait_until(lambda: all_queues_have_length(2), "the second waiter is queued")

    # The server still considers the first waiter connected, so the releases grant the locks to that waiter.
    network.partition([unreachable.host], [server])
    holder.request_finish()
    healthy.wait_until_all_jobs_hold()

    first_holds = holder.claims()[: len(JOBS)]
    released_at = max(claim.left for claim in first_holds)
    stalls = {claim.hold: claim.begin - released_at for claim in healthy.claims()}
    print(f"The longest stall took {max(stalls.values()):.1f} s")
    assert {label: stall for label, stall in stalls.items() if stall > MAX_STALL} == {}
