"""Run a client subclass's overrides on one command without sending it, to see which key they produce.

Asking the server costs a round trip and a connection of the application's pool, which may be exhausted or belong to
another event loop. So the command goes to a twin of the client: an object with the same attributes, whose class has a
recorder between the application's classes and the library's. Neither the client nor its class is modified.
"""

from __future__ import annotations

import functools
import types
from collections.abc import Callable
from dataclasses import dataclass

from .clients import Client
from .detect import is_blocking
from .overrides import is_library_code
from .queries import key_request
from .redis_py import COMMAND_METHODS, LIBRARIES, LOW_LEVEL_EXECUTE

_KEY_POSITION = 3  # EVALSHA, digest, number of keys, key


@dataclass
class _TwinClass:
    cls: type | None  # None if the overrides cannot be run this way


class DryRun:
    """One attempt. Call `start`, await its result if it is awaitable, and then call `key`."""

    def __init__(self, client: Client, name: str | bytes) -> None:
        self.client, self.request = client, key_request(client, name)
        self.recorded: object = None
        self._twin_class = _TwinClass(None)
        base = _library_class(type(client))
        # A patch of the instance or of the library's class would be above or below the recorder's reach.
        if base is not None and vars(client).keys().isdisjoint(COMMAND_METHODS):
            beneath = getattr(base, "execute_command", None), getattr(client, LOW_LEVEL_EXECUTE, None)
            if all(method is None or is_library_code(method) for method in beneath):
                self._twin_class = _twin_class(type(client), base)

    def start(self) -> object:
        """Pass the command to the overrides. Raises whatever they raise."""
        cls = self._twin_class.cls
        return None if cls is None else cls(self).evalsha(*self.request)

    def key(self) -> str | bytes | None:
        """Return the key that reached the library, or None if the server has to be asked."""
        if isinstance(self.recorded, (str, bytes)):
            return self.recorded
        self._twin_class.cls = None  # for example, an override calls the library's method without super()
        return None


def _library_class(cls: type) -> type | None:
    for base in cls.__mro__:
        if base.__module__.partition(".")[0] in LIBRARIES and "execute_command" in vars(base):
            return base
        if "__init_subclass__" in vars(base):  # it would take our class for one of the application's
            return None
    return None


@functools.lru_cache(maxsize=64)
def _twin_class(client_class: type, library_class: type) -> _TwinClass:
    class Recorder(library_class):  # type: ignore[misc]
        def execute_command(self, *command: object, **options: object) -> object:
            run: DryRun = self._arl_run
            if command[:2] != ("EVALSHA", run.request[0]):  # a command of the override's own
                execute: Callable[..., object] = vars(library_class)["execute_command"]
                return execute(run.client, *command, **options)
            run.recorded = command[_KEY_POSITION]
            return run.recorded if is_blocking(run.client) else _reply(run.recorded)

    def initialize(twin: object, run: DryRun) -> None:
        object.__setattr__(twin, "__dict__", vars(run.client))
        object.__setattr__(twin, "_arl_run", run)

    members = {
        "__module__": client_class.__module__,
        "__slots__": ("_arl_run",),
        "__new__": lambda cls, run: object.__new__(cls),
        "__init__": initialize,
        "__getattr__": lambda twin, name: getattr(twin._arl_run.client, name),  # for attributes in slots
        "__del__": lambda twin: None,  # the library's finalizer would close the shared pool
    }
    if type(client_class) is not type(library_class) or client_class is library_class:
        return _TwinClass(None)  # a metaclass of the application's, or no subclass at all
    return _TwinClass(
        types.new_class(
            client_class.__name__, (client_class, Recorder), exec_body=lambda body: body.update(members)
        )
    )


async def _reply(value: object) -> object:
    return value
