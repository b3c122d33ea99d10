"""Find out whether application code stands between a client and its library, and bypass that code."""

from __future__ import annotations

import functools
import inspect
import operator
import sys
from collections.abc import Callable
from types import FunctionType, MethodType

from .._compat.cpython import raised_by_signal_handler
from .._compat.tracing import package_of, without_tracing
from .._pinned import class_of
from .._state import PerPool
from .redis_py import LIBRARIES, pool_or_client
from .types import Client

# The methods through which a script of redis-py's lock passes. A subclass can rewrite keys in any of them.
LOW_LEVEL_EXECUTE = "_execute_command"
COMMAND_METHODS = ("evalsha", "execute_command", LOW_LEVEL_EXECUTE)

_PASS_KEYS_UNCHANGED = frozenset({*LIBRARIES, "fakeredis"})
_NOT_THE_APPLICATION = LIBRARIES | sys.stdlib_module_names

# The functions that `is_library_code` has accepted, by id(). This cache exists because every query checks its client.
_library_functions: dict[int, FunctionType] = {}

# The members of a library's class when it last had no patch. Examining them again would slow down every new client.
_unpatched_members: dict[type, tuple[object, ...]] = {}

# Pools with a client that has rewritten a key. All clients of a pool share one session.
_rewriting_pools: PerPool[bool] = PerPool()


def overrides_commands(client: object) -> bool:
    """Tell whether a subclass, a patch or a proxy can change the client's commands."""
    for name in COMMAND_METHODS:
        method = getattr(client, name, None)
        if method is None or (type(method) is MethodType and id(method.__func__) in _library_functions):
            continue
        if not is_library_code(method):
            return True
    return False


def forwards_commands(proxy: object, client: object) -> bool:
    """Tell whether a proxy's methods for commands are those of the client, unchanged."""
    pairs = ((getattr(proxy, name, None), getattr(client, name, None)) for name in COMMAND_METHODS)
    # A wrapper that is made with wrapt is equal to the method that it wraps.
    return all(type(shown) is type(own) and shown == own for shown, own in pairs)


def owner_of_commands(client: object) -> object:
    """Return the client or the wrapper to which a proxy forwards all commands, or None if there is no such object."""
    owners = (getattr(getattr(client, name, None), "__self__", None) for name in COMMAND_METHODS)
    return next((each for each in owners if each is not None and forwards_commands(client, each)), None)


def equivalent_target(proxy: object, pool: object) -> object:
    """Return the client behind a proxy that derives from a client class, or the proxy if their commands may differ.

    Such a proxy inherits its methods, which would look up the pool again on whichever thread calls them.
    """
    try:
        target: object = proxy.__getattr__("execute_command").__self__  # type: ignore[attr-defined]
    except Exception as error:  # it forwards only some names
        if raised_by_signal_handler(error):
            raise
        return proxy
    differs = pool_or_client(target) is not pool or overrides_commands(proxy) or overrides_commands(target)
    return proxy if differs else target


def record_rewrite(client: Client) -> None:
    """Remember that the client has rewritten a key."""
    _rewriting_pools.set(pool_or_client(client), True)


def verbatim_executor(client: Client) -> Callable[..., object]:
    """Return the client's `execute_command` for commands whose keys are already resolved.

    An override that has never rewritten a key is kept, since it may trace commands or inject a test's faults.

    Raises:
        TypeError: the library's own method has been replaced and cannot be reached.
    """
    execute = client.execute_command
    if not _rewriting_pools.get(pool_or_client(client)):
        return execute
    target = getattr(execute, "__self__", client)  # the client behind a proxy
    for method in execute_methods(type(target)):
        if is_library_code(original := inspect.unwrap(method)):
            return MethodType(original, target)
    raise TypeError(
        f"Cannot send a lock command through {class_of(client).__name__} without rewriting its key twice. "
        "Override execute_command in a subclass instead of replacing it in the library's class."
    )


def execute_methods(client_class: type) -> list[Callable[..., object]]:
    """List the implementations that send a command, the one to prefer for bypassing overrides first.

    The synchronous client's `execute_command` only calls `_execute_command`, which may be overridden too. In cluster
    clients that name has another signature.
    """
    is_cluster = hasattr(client_class, "keyslot")
    names = ["execute_command"] if is_cluster else ["_execute_command", "execute_command"]
    # The libraries' other base classes only declare an empty method.
    bases = [base for base in client_class.__mro__ if base.__module__.endswith((".client", ".cluster"))]
    return [vars(base)[name] for name in names for base in bases if name in vars(base)]


def is_library_code(method: object) -> bool:
    """Tell whether a method is the client library's own, apart from known tracing wrappers."""
    function = without_tracing(method)
    if type(function) is not FunctionType or package_of(function) not in _PASS_KEYS_UNCHANGED:
        return False
    _library_functions[id(function)] = function
    return True


def is_customized(target: object) -> bool:
    """Tell whether an object or a class has any code of the application: a subclass, or a patch of a method."""
    cls = target if isinstance(target, type) else type(target)
    if target is not cls and patched_methods(target):
        return True
    for base in cls.__mro__:
        package = base.__module__.partition(".")[0]
        if package not in _NOT_THE_APPLICATION or (base is cls and package not in LIBRARIES):
            return True
        if package in LIBRARIES and _is_patched(base):
            return True
    return False


def patched_methods(target: object) -> set[str]:
    """Return the names of the methods that attributes of an instance replace, apart from the wrapper of `reauth`."""
    names = set(getattr(target, "__dict__", ())) - {"re_auth_callback"}
    return {name for name in names if inspect.isroutine(getattr(type(target), name, None))}


def _is_patched(cls: type) -> bool:
    """Tell whether the application has replaced or added a method in a library's class."""
    members, known = tuple(vars(cls).values()), _unpatched_members.get(cls, ())
    if len(members) == len(known) and all(map(operator.is_, members, known)):
        return False
    if any(map(_is_patch, members)):
        return True
    _unpatched_members[cls] = members
    return False


def _is_patch(member: object) -> bool:
    member = without_tracing(member)
    if type(member) is FunctionType:
        return package_of(member) not in _NOT_THE_APPLICATION
    is_method = callable(member) or isinstance(member, functools.partialmethod)
    return is_method and not isinstance(member, (type, staticmethod))
