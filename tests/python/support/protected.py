"""Servers for tests of `protect_locks`, which skip the grace period instead of depending on a short one."""

import asyncio
import contextlib
import os
import signal

from aioredlock_c._session.term_key import term_command
from support.looped import Looped
from support.servers import running_server
from support.waiting import eventually

# A primary delays a diskless transfer by 5 s, and Valkey 9 takes 1 s to notice a snapshot that it has saved to disk.
QUICK_SYNC = "--repl-diskless-sync", "no", "--repl-diskless-load", "swapdb"


def end_grace_period(server, key="arl-term:v2"):
    """Record that the server has been the primary for an hour."""
    admin = server.admin()
    admin.execute_command(*term_command(key.encode(), min(admin.info("replication")["connected_slaves"], 1)))
    identity, _, _ = admin.get(key).rpartition(" ")
    admin.set(key, f"{identity} {(admin.time()[0] - 3600) * 1000}")


def await_replicas(primary, count):
    """Wait until so many replicas acknowledge writes."""
    # Writes have no offset before the first replica attaches, so WAIT would count one that is still loading.
    eventually(lambda: primary.admin().info("replication")["connected_slaves"] >= count, 30)
    pipeline = primary.admin().pipeline(transaction=False)
    eventually(lambda: pipeline.set("probe", "").delete("probe").wait(count, 100).execute()[-1] >= count, 30)


@contextlib.contextmanager
def replicated(kind):
    """Start a primary, whose grace period is over, and its replica."""
    with running_server(kind, *QUICK_SYNC) as primary, running_server(kind, *QUICK_SYNC) as replica:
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


class SlowLink(Looped):
    """A proxy through which a replica follows a primary. The replica's acknowledgements are `delay` seconds late.

    `Proxy` cannot carry replication, because it expects commands and their replies.
    """

    def __init__(self, primary):
        self._primary, self._writers = primary, []
        self.host, self.port, self.delay = primary.host, 0, 0.0

    async def begin(self):
        self._listener = await asyncio.start_server(self._serve, self.host, 0)
        self.port = self._listener.sockets[0].getsockname()[1]

    async def finish(self):
        self._listener.close()
        for writer in self._writers:
            writer.transport.abort()
        await self.all_served()

    async def _serve(self, from_replica, to_replica):
        self.serves()
        from_primary, to_primary = await asyncio.open_connection(self._primary.host, self._primary.port)
        self._writers += to_replica, to_primary
        await asyncio.gather(
            self._forward(from_primary, to_replica, False), self._forward(from_replica, to_primary, True)
        )

    async def _forward(self, reader, writer, delayed):
        def write(data):
            if not writer.is_closing():
                writer.write(data)

        with contextlib.suppress(OSError):
            while data := await reader.read(65536):
                if delayed and self.delay:
                    asyncio.get_running_loop().call_later(self.delay, write, data)
                else:
                    write(data)
        writer.close()
