"""Keep the GIL, and run a server with TLS of its own, because a proxy in this process would need the GIL."""

import contextlib
import ctypes
import os
import sys
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

import pytest
import trustme

from support.servers import HOST, Server, found_binaries, free_port, start_server

needs_gil = pytest.mark.skipif(
    not getattr(sys, "_is_gil_enabled", lambda: True)(), reason="there is no GIL to keep"
)


def keep_gil(seconds):
    """Sleep in one call, during which no other Python thread runs."""
    ctypes.PyDLL(None).usleep(round(seconds * 1e6))


@dataclass
class TlsServer:
    """A server whose second port demands TLS and a client certificate.

    Attributes:
        directory: Has ca.pem, and server.pem, other.pem and client.pem, each with its key.
    """

    server: Server
    port: int
    directory: Path

    @property
    def url(self):
        files = f"ssl_ca_certs={self.directory}/ca.pem&ssl_certfile={self.directory}/client.pem"
        return f"rediss://app:sesame-42@localhost:{self.port}/0?{files}"


@contextlib.contextmanager
def running_tls_server(directory):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(directory / "ca.pem")
    for name in "server", "other", "client":
        authority.issue_cert("localhost", HOST).private_key_and_cert_chain_pem.write_to_path(
            directory / f"{name}.pem"
        )
    own, port = directory / "server.pem", free_port()
    options = (
        "--tls-port",
        port,
        "--tls-cert-file",
        own,
        "--tls-key-file",
        own,
        "--tls-ca-cert-file",
        directory / "ca.pem",
    )
    # The servers from PyPI have no TLS. Without SSL_CERT_FILE, each connection parses the system's certificates.
    with mock.patch.dict(os.environ, AIOREDLOCK_TEST_SERVERS="", SSL_CERT_FILE=str(directory / "ca.pem")):
        if "redis" not in found_binaries():
            pytest.skip("TLS needs redis-server on the PATH")
        server = start_server("redis", *map(str, options), *"--user app on >sesame-42 ~* &* +@all".split())
        try:
            yield TlsServer(server, port, directory)
        finally:
            server.stop()


@pytest.fixture
def tls_server(tmp_path):
    with running_tls_server(tmp_path) as running:
        yield running
