"""Describe the other end of a connection, so that C code can connect to it again (src/net/connection.h)."""

from __future__ import annotations

import asyncio
import hashlib
import os
import ssl
import sys
from dataclasses import dataclass
from typing import NamedTuple

from .._clients import connections
from .._clients.addresses import is_host_name
from .._clients.connections import Connection, SyncConnection


class TlsSettings(NamedTuple):
    """The fields of `struct tls_settings` in src/net/tls.h."""

    module: bytes
    library_version: int
    server_name: str
    pin: bytes
    min_version: int
    ciphers: str
    certificate_file: bytes
    key_file: bytes
    key_password: bytes

    def __repr__(self) -> str:
        return "TlsSettings(...)"  # error reports show local variables


@dataclass(frozen=True)
class Peer:
    """What a connected socket does not say about its server. `path` is that of a Unix socket, or empty."""

    path: bytes
    tls: TlsSettings | None
    database: object


def peer_of(connection: Connection, transport: asyncio.Transport) -> Peer | None:
    """Describe an established connection. Return None if only its own code could open another."""
    handshake = connection.arl_handshake
    if connections.has_custom_class(connection) or transport.is_closing():
        return None
    path, database = os.fsencode(getattr(connection, "path", None) or ""), getattr(connection, "db", 0)
    tls = handshake.tls_socket or transport.get_extra_info("ssl_object")
    if tls is None and isinstance(connection, SyncConnection) and handshake.plain_socket is None:
        return None  # its socket may transform the bytes
    try:
        if path[:1] not in (b"", b"/", b"\0"):  # the process may change its directory
            path = os.path.join(os.getcwdb(), path)
        return Peer(path, None if tls is None else _tls_settings(connection, tls), database)
    except (OSError, ValueError, KeyError):
        return None


def _tls_settings(connection: Connection, tls: ssl.SSLObject | ssl.SSLSocket) -> TlsSettings:
    """Pin what the client library has accepted. Raises OSError, ValueError or KeyError if that is impossible."""
    name, cipher, certificate = tls.server_hostname or "", tls.cipher(), tls.getpeercert(binary_form=True)
    version = ssl.TLSVersion[str(tls.version()).replace(".", "_")]
    certificate_file, key_file, password = connections.tls_identity(connection)
    if cipher is None or certificate is None:
        raise ValueError("the server has no certificate")
    if certificate_file and not (os.path.isfile(certificate_file) and os.path.isfile(key_file)):
        raise ValueError("reading a pipe again would block")
    return TlsSettings(
        module=os.fsencode(getattr(sys.modules["_ssl"], "__file__", None) or ""),
        library_version=ssl.OPENSSL_VERSION_NUMBER,
        server_name=name if is_host_name(name) else "",
        pin=hashlib.sha256(certificate).digest(),
        min_version=version,
        ciphers=cipher[0] if version < ssl.TLSVersion.TLSv1_3 else "",  # so that `ssl_ciphers` applies
        certificate_file=certificate_file,
        key_file=key_file,
        key_password=password.partition(b"\0")[0],
    )
