"""Run a client subclass's overrides on one command without sending it, to see which key they produce.

Asking the server costs a round trip and a connection of the application's pool, which may be exhausted or belong to
another event loop. So the command goes to a twin of the client: an object with a copy of its attributes, whose class
has a recorder between the application's classes and the library's. Neither the client nor its class is modified.
"""

from __future__ import annotations

import functools
import itertools
import types
from collections.abc import Callable
from dataclasses import dataclass

from .._clients.kinds import is_blocking
from .._clients.overrides import COMMAND_METHODS, LOW_LEVEL_EXECUTE, is_library_code
from .._clients.redis_py import LIBRARIES
from .._clients.types import Client
from .._pinned import unpinned
from .queries import key_request

_KEY_POSITION = 3  # EVALSHA, digest, number of keys, key
_run_numbers = itertools.count()


@dataclass
class _TwinClass:
    cls: type | None  # None if the overrides cannot be run this way


class DryRun:
    """One dry run. Call `start`, await its result if needed, and pass the reply or error class to `key`."""

    def __init__(self, client: Client, name: str | bytes) -> None:
        self.client, self._name = unpinned(client), name
        # An override may keep the twin, for example in a shared cache. Only the command with this mark is intercepted.
        self.mark = f"dry-run-{next(_run_numbers)}"
        self.recorded: object = None
        self.attributes: dict[str, object] = {}  # of the twin
        self._twin_class = _TwinClass(None)

    def start(self) -> object:
        """Pass the command to the overrides, if a twin can run them. If this raises, the server can still be asked."""
        client, base = self.client, _library_class(type(self.client))
        # The recorder sees only a subclass's overrides. It would miss a patch of the instance or the library's class.
        if base is not None and vars(client).keys().isdisjoint(COMMAND_METHODS):
            beneath = getattr(base, "execute_command", None), getattr(client, LOW_LEVEL_EXECUTE, None)
            if all(method is None or is_library_code(method) for method in beneath):
                self._twin_class, self.attributes = _twin_class(type(client), base), vars(client).copy()
        cls = self._twin_class.cls
        return None if cls is None else cls(self).evalsha(*key_request(client, self._name), self.mark)

    def key(self, outcome: object) -> str | bytes | None:
        """Return the key that reached the library, or None if the server has to be asked."""
        if isinstance(self.recorded, (str, bytes)):
            # An override that has set an attribute may have chosen its prefix just now, and only the twin has stored
            # it. The real client must make that choice, so a rewritten key is not trusted.
            own = vars(self.client)
            has_assigned = any(own.get(name) is not new for name, new in tuple(self.attributes.items()))
            return None if has_assigned and self.recorded != self._name else self.recorded
        is_script_missing = getattr(outcome, "__name__", "") == "NoScriptError"
        if is_script_missing or (isinstance(outcome, (str, bytes)) and outcome):
            # The command has reached the server, so an override bypasses super(). Do not try this class again.
            self._twin_class.cls = None
        return None


def _library_class(cls: type) -> type | None:
    """Return the library's base class that sends commands, or None if a twin class must not derive from `cls`."""
    for base in cls.__mro__:
        if base.__module__.partition(".")[0] in LIBRARIES and "execute_command" in vars(base):
            return base
        if "__init_subclass__" in vars(base):
            return None  # this hook might register the twin as a class of the application
    return None


@functools.lru_cache(maxsize=64)
def _twin_class(client_class: type, library_class: type) -> _TwinClass:
    """Create the class whose instances are twins. Its constructor takes the `DryRun`."""

    class Recorder(library_class):  # type: ignore[misc]
        def execute_command(self, *command: object, **options: object) -> object:
            run: DryRun = self._arl_run
            texts = [each for each in command if isinstance(each, str)]
            if texts[:1] != ["EVALSHA"] or run.mark not in texts:
                execute: Callable[..., object] = vars(library_class)["execute_command"]
                return execute(run.client, *command, **options)
            run.recorded = command[_KEY_POSITION]
            return run.recorded if is_blocking(run.client) else _reply(run.recorded)

    def initialize(twin: object, run: DryRun) -> None:
        object.__setattr__(twin, "__dict__", run.attributes)
        object.__setattr__(twin, "_arl_run", run)

    members = {
        "__module__": client_class.__module__,
        "__slots__": ("_arl_run",),
        "__new__": lambda cls, run: object.__new__(cls),
        "__init__": initialize,
        "__getattr__": lambda twin, name: getattr(twin._arl_run.client, name),  # for attributes in slots
        "connection": property(  # a single_connection_client opens it on first use, and must be able to close it
            lambda twin: twin._arl_run.client.connection,
            lambda twin, connection: setattr(twin._arl_run.client, "connection", connection),
        ),
        # The library's finalizer would close the shared pool. This one does nothing, and is not Python code, in
        # which a signal handler's exception would be discarded.
        "__del__": object.__init__,
    }
    if type(client_class) is not type(library_class) or client_class is library_class:
        return _TwinClass(None)  # a metaclass of the application's, or no subclass at all
    bases = client_class, Recorder
    cls = types.new_class(client_class.__name__, bases, exec_body=lambda body: body.update(members))
    return _TwinClass(cls)


async def _reply(value: object) -> object:
    return value
