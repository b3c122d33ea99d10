"""A test double for DNS, shared by the controller and the workers. No name reaches the system's resolver."""

from __future__ import annotations

import json
import random
import socket
from dataclasses import dataclass
from pathlib import Path

from chaos.clock import now

_system_getaddrinfo = socket.getaddrinfo


@dataclass(frozen=True)
class Names:
    """`folder` has a file for each host name, which lists its addresses and the times from which they are valid."""

    folder: Path

    def publish(self, name: str, hosts: list[str], valid_from: float = 0.0) -> None:
        draft = self.folder / f"{name}.draft"
        draft.write_text(json.dumps([*self._records(name), (valid_from, hosts)]))
        draft.replace(self.folder / name)

    def install(self) -> None:
        """Replace the resolver of this process."""
        socket.getaddrinfo = self.getaddrinfo

    def getaddrinfo(self, host, port, family=0, type=0, proto=0, flags=0) -> list[tuple]:
        """Resolve a published name, with its addresses in random order, or an IP address."""
        valid = [hosts for valid_from, hosts in self._records(host) if valid_from <= now()]
        hosts = valid[-1] if valid else [host]
        random.shuffle(hosts)
        flags |= socket.AI_NUMERICHOST
        return [
            info for each in hosts for info in _system_getaddrinfo(each, port, family, type, proto, flags)
        ]

    def _records(self, name: str) -> list[tuple[float, list[str]]]:
        file = self.folder / name
        return json.loads(file.read_text()) if file.is_file() else []
