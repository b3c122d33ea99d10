"""The smallest deployment of each kind. Each function starts private servers, and yields a client's URL."""

from __future__ import annotations

import contextlib
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from support.servers import START_TIMEOUT, free_port

from benchmarks.server import running

SERVICE = "bench"  # the sentinel's name for the primary
SLOTS = 16384


class UnavailableError(Exception):
    """This machine cannot run the deployment."""


@contextlib.contextmanager
def single() -> Iterator[str]:
    with running() as server:
        yield server.url


@contextlib.contextmanager
def tls() -> Iterator[str]:
    """Raises UnavailableError without the `openssl` program, or if the server was built without TLS."""
    with tempfile.TemporaryDirectory(prefix="bench-tls-") as folder, contextlib.ExitStack() as stack:
        certificate, key, port = Path(folder, "certificate.pem"), Path(folder, "key.pem"), free_port()
        request = (
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=bench -addext subjectAltName=IP:127.0.0.1"
        )
        files = "--tls-cert-file", str(certificate), "--tls-key-file", str(key)
        try:
            subprocess.run(
                [*request.split(), "-out", certificate, "-keyout", key], capture_output=True, check=True
            )
            stack.enter_context(running("--tls-port", str(port), "--tls-auth-clients", "no", *files))
        except (OSError, RuntimeError, subprocess.SubprocessError) as error:
            raise UnavailableError(str(error).strip().splitlines()[-1]) from error
        yield f"rediss://127.0.0.1:{port}/0?ssl_ca_certs={certificate}"


@contextlib.contextmanager
def sentinel() -> Iterator[str]:
    """One primary and one sentinel. The URL is the sentinel's."""
    with running() as primary:
        config = f"sentinel monitor {SERVICE} {primary.host} {primary.port} 1\n"
        with running("--sentinel", config=config) as server:
            yield server.url


@contextlib.contextmanager
def cluster() -> Iterator[str]:
    """One node with all slots."""
    with running("--cluster-enabled", "yes", "--cluster-announce-ip", "127.0.0.1") as node:
        node.admin().cluster("ADDSLOTS", *range(SLOTS))
        end = time.monotonic() + START_TIMEOUT
        while node.admin().cluster("INFO")["cluster_state"] != "ok":
            if time.monotonic() > end:
                raise RuntimeError(f"the cluster was not ready within {START_TIMEOUT:g} s")
            time.sleep(0.05)
        yield node.url


BY_NAME: dict[str, Callable[[], contextlib.AbstractContextManager[str]]] = {
    deployment.__name__: deployment for deployment in (single, tls, sentinel, cluster)
}
