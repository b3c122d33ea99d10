"""Run a real twemproxy in front of servers."""

import contextlib
import os
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from support.servers import HOST, free_port
from support.waiting import eventually

needs_twemproxy = pytest.mark.skipif(not shutil.which("nutcracker"), reason="twemproxy is not installed")
# twemproxy disconnects on HELLO and on CLIENT SETINFO.
CLIENT_OPTIONS = {"protocol": 2, "driver_info": None}


@contextlib.contextmanager
def running_twemproxy(*shards, port=None):
    """Yield the port of a proxy that spreads keys over these servers, by their hash tag if they have one."""
    port = port or free_port()
    pool = f"listen: {HOST}:{port}", "redis: true", "hash: murmur", "distribution: modula", 'hash_tag: "{}"'
    servers = (f"- {HOST}:{each.port}:1 s{number}" for number, each in enumerate(shards))

    def is_listening():
        with contextlib.suppress(OSError), socket.create_connection((HOST, port)):
            return True

    with tempfile.TemporaryDirectory() as directory:
        config = Path(directory, "proxy.yml")
        config.write_text("\n  ".join(["locks:", *pool, "servers:", *servers]) + "\n")
        command = ["nutcracker", "-c", str(config), "-a", HOST, "-s", str(free_port()), "-o", os.devnull]
        with subprocess.Popen(command) as proxy:
            try:
                eventually(is_listening, 60)
                yield port
            finally:
                proxy.kill()
