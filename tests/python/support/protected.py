"""Servers for tests of `protect_locks`, which skip the grace period instead of depending on a short one."""

import contextlib
import os
import signal

from support.servers import running_server
from support.waiting import eventually

from aioredlock_c._session.term_key import term_command


def end_grace_period(server, key="arl-term:v2"):
    """Record that the server has been the primary for an hour."""
    admin = server.admin()
    admin.execute_command(*term_command(key.encode(), min(admin.info("replication")["connected_slaves"], 1)))
    identity, _, _ = admin.get(key).rpartition(" ")
    admin.set(key, f"{identity} {(admin.time()[0] - 3600) * 1000}")


def await_replicas(primary, count):
    """Wait until so many replicas acknowledge writes."""
    pipeline = primary.admin().pipeline(transaction=False)
    eventually(lambda: pipeline.set("probe", "").delete("probe").wait(count, 100).execute()[-1] >= count, 30)


@contextlib.contextmanager
def replicated(kind):
    """Start a primary, whose grace period is over, and its replica."""
    with running_server(kind, "--repl-diskless-sync", "no") as primary, running_server(kind) as replica:
        replica.admin().replicaof(primary.host, primary.port)
        await_replicas(primary, 1)
        end_grace_period(primary)
        yield primary, replica


@contextlib.contextmanager
def suspended(server):
    """Stop the server's process. Its connections stay open, as in a partition."""
    server.process.send_signal(signal.SIGSTOP)
    try:
        os.waitpid(server.process.pid, os.WUNTRACED)
        yield
    finally:
        server.process.send_signal(signal.SIGCONT)
