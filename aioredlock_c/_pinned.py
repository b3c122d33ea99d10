"""A proxy of a client, fixed to where it led at one moment. `_transport.detect.pinned` decides when one is needed."""

from __future__ import annotations

from typing import TypeVar, cast

T = TypeVar("T")


class PinnedClient:
    """The pool and the methods that an object showed to its caller. The package needs nothing else of a client.

    The methods come from `sender`, which is the object itself or a client that sends the same commands. So a wrapper
    that rewrites keys or traces commands is not bypassed.
    """

    __slots__ = ("_execute_command", "connection_pool", "evalsha", "execute_command", "given")

    def __init__(self, client: object, pool: object, sender: object) -> None:
        self.given, self.connection_pool = client, pool
        self.evalsha: object = getattr(sender, "evalsha", None)
        self.execute_command: object = getattr(sender, "execute_command", None)
        self._execute_command: object = getattr(sender, "_execute_command", None)


def unpinned(client: T) -> T:
    """Return the object that the application has passed."""
    passed: object = client
    return cast(T, passed.given) if type(passed) is PinnedClient else client


def class_of(client: object) -> type:
    """Return the class of the object that the application has passed, which selects the classes of its errors."""
    return type(unpinned(client))
