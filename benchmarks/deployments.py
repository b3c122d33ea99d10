"""The smallest deployment of each kind. Each function starts private servers, and yields a client's URL."""

from __future__ import annotations

import contextlib
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from benchmarks.server import START_SECONDS, free_port, running

SERVICE = "bench"  # the sentinel's name for the primary
SLOTS = 16384
MAX_CLUSTER_PORT = 55535  # a node also listens 10,000 above its port


@contextlib.contextmanager
def single() -> Iterator[str]:
    with running() as server:
        yield server.url


@contextlib.contextmanager
def tls() -> Iterator[str]:
    """Needs the `openssl` program, and a server that was built with TLS."""
    with tempfile.TemporaryDirectory(prefix="bench-tls-") as folder:
        certificate, key, port = Path(folder, "certificate.pem"), Path(folder, "key.pem"), free_port()
        request = (
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=bench -addext subjectAltName=IP:127.0.0.1"
        )
        subprocess.run(
            [*request.split(), "-out", certificate, "-keyout", key], capture_output=True, check=True
        )
        config = f'tls-port {port}\ntls-cert-file "{certificate}"\ntls-key-file "{key}"\ntls-auth-clients no'
        with running(config=config):
            yield f"rediss://127.0.0.1:{port}/0?ssl_ca_certs={certificate}"


@contextlib.contextmanager
def sentinel() -> Iterator[str]:
    """One primary and one sentinel. The URL is the sentinel's."""
    with running() as primary:
        config = f"sentinel monitor {SERVICE} {primary.host} {primary.port} 1"
        with running(config=config, sentinel=True) as server:
            yield server.url


@contextlib.contextmanager
def cluster() -> Iterator[str]:
    """One node with all slots."""
    port = next(port for port in iter(free_port, None) if port <= MAX_CLUSTER_PORT)
    with running(config="cluster-enabled yes\ncluster-announce-ip 127.0.0.1", port=port) as node:
        node.command("CLUSTER", "ADDSLOTS", *map(str, range(SLOTS)))
        end = time.monotonic() + START_SECONDS
        while "cluster_state:ok" not in node.command("CLUSTER", "INFO"):
            if time.monotonic() > end:
                raise RuntimeError(f"the cluster was not ready within {START_SECONDS:g} s")
            time.sleep(0.05)
        yield node.url


BY_NAME: dict[str, Callable[[], contextlib.AbstractContextManager[str]]] = {
    deployment.__name__: deployment for deployment in (single, tls, sentinel, cluster)
}
