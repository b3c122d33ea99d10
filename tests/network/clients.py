"""Start client processes on the hosts of a test network, and read what they record."""

from __future__ import annotations

import json
import os
import pickle
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from chaos.claims import Claim, read_claims
from chaos.records import read_lines
from support.programs import environment

from network.hosts import Host
from network.jobs import Job, Route
from network.waiting import wait_until_empty

TESTS = Path(__file__).resolve().parents[1]
INODE_COLUMN = 9  # in /proc/net/tcp


class Client:
    """A process that runs worker.py. It exits when the network is closed."""

    def __init__(self, host: Host, route: Route, jobs: list[Job], log_directory: Path, seed: int = 0) -> None:
        self.host = host
        # The label of an attempt is that of its job, a slash and a counter.
        self._jobs = {f"{host} #{number} {job}": job for number, job in enumerate(jobs)}
        self._directory = log_directory / f"client-{host}"
        self._directory.mkdir()
        env = environment()
        env["PYTHONPATH"] += os.pathsep + str(TESTS)
        self._process = host.start(sys.executable, "-m", "network.worker", env=env, stdin=subprocess.PIPE)
        pickle.dump((route, self._jobs, seed, self._directory), self._process.stdin)
        self._process.stdin.flush()

    def claims(self) -> list[Claim]:
        """Return the periods in which a job was entitled to rely on its lock."""
        return read_claims(self._read("claims.log"))

    def events(self, name: str) -> list[list]:
        """Return the label, the time and the further fields of each event with this name. See worker.py."""
        return [fields for event, *fields in map(json.loads, self._read("events.log")) if event == name]

    def wait_until_all_jobs_hold(self, after: float = 0.0) -> None:
        """Wait until each job has had a lease that was valid beyond the time `after`."""

        def jobs_without_a_lease() -> set[str]:
            holders = {claim.hold.rpartition("/")[0] for claim in self.claims() if claim.end > after}
            return self._jobs.keys() - holders

        wait_until_empty(jobs_without_a_lease, "every job holds its lock")

    def request_finish(self) -> None:
        """Make each job end its block, and then acquire its lock one last time."""
        self._process.stdin.close()

    def wait_until_finished(self) -> None:
        def unfinished_jobs() -> set[str]:
            return self._jobs.keys() - {label for label, _ in self.events("finished")}

        wait_until_empty(unfinished_jobs, "every job has acquired its lock once more")

    def count_sockets(self) -> int:
        """Count the open TCP sockets on the client's host, where no other process has any."""
        _, *rows = Path(f"/proc/{self._process.pid}/net/tcp").read_text().splitlines()
        # The kernel also lists closed sockets that it is still shutting down. Their inode is zero.
        return sum(row.split()[INODE_COLUMN] != "0" for row in rows)

    def _read(self, log: str) -> list[str]:
        status = self._process.poll()
        assert status is None, f"the client on {self.host} has exited with status {status}"
        return read_lines(self._directory, log)


def finish(clients: list[Client]) -> None:
    """Stop the jobs, and fail unless each of them can acquire its lock once more."""
    for client in clients:
        client.request_finish()
    for client in clients:
        client.wait_until_finished()


def all_claims(clients: Iterable[Client]) -> list[Claim]:
    """Return the claims of all clients in the order in which they began, as `check_claims` needs them."""
    return sorted((claim for client in clients for claim in client.claims()), key=lambda claim: claim.begin)


def all_events(clients: Iterable[Client], name: str) -> list[list]:
    """Return the events of all clients in the order of their times."""
    return sorted((event for client in clients for event in client.events(name)), key=lambda event: event[1])
