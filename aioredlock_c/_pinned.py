"""A proxy of a client, fixed to where it led at one moment. `_transport.detect.pinned` decides when one is needed."""

from __future__ import annotations


class PinnedClient:
    """The pool and the methods that an object showed to its caller. The package needs nothing else of a client.

    The methods are the object's own, so a wrapper that rewrites keys or traces commands is not bypassed.
    """

    __slots__ = ("_execute_command", "client_class", "connection_pool", "evalsha", "execute_command")

    def __init__(self, client: object, pool: object) -> None:
        self.client_class, self.connection_pool = type(client), pool
        self.evalsha: object = getattr(client, "evalsha", None)
        self.execute_command: object = getattr(client, "execute_command", None)
        self._execute_command: object = getattr(client, "_execute_command", None)


def class_of(client: object) -> type:
    """Return the class of the object that the application has passed, which selects the classes of its errors."""
    return client.client_class if type(client) is PinnedClient else type(client)
