"""A proxy that terminates TLS in front of a plain server, with newly created certificates."""

from __future__ import annotations

import ssl
from pathlib import Path

import trustme

from support.proxy import Proxy

NAME = "localhost"  # the host name that the certificate is for


def authority(directory: Path) -> tuple[ssl.SSLContext, Path]:
    """Return a server's TLS context with a new certificate for NAME, and the CA file that clients must trust."""
    ca = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert(NAME).configure_cert(context)
    path = directory / "authority.pem"
    ca.cert_pem.write_to_path(str(path))
    return context, path


def relay(target_host: str, target_port: int, directory: Path) -> tuple[Proxy, Path]:
    """Return a `Proxy` that accepts TLS connections, and its CA file."""
    context, path = authority(directory)
    return Proxy(target_host, target_port, tls=context), path
