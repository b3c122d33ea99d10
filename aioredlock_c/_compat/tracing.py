"""Recognize the wrappers that tracing libraries put around a client's methods. They do not change commands.

This relies on private names, because no library offers a way to ask who installed a wrapper. If a name changes, the
wrapper is treated like application code, which is safe and costs a round trip per acquire.
"""

from __future__ import annotations

import functools
from types import FunctionType, MethodType

_WRAPT_TRACERS = frozenset({"opentelemetry", "ddtrace", "elasticapm", "newrelic"})
_SENTRY_ORIGINAL = "old_execute_command"  # a variable in the closure of Sentry's wrapper


def package_of(function: FunctionType) -> str:
    """Return the top-level package that defines a function. `functools.wraps` falsifies `__module__`."""
    module: str = function.__globals__.get("__name__", "")
    return module.partition(".")[0]


def without_tracing(method: object) -> object:
    """Return the callable beneath a method's binding and its outer tracing wrappers."""
    # Exact types are compared, because wrapt's proxies pass isinstance() for the object that they wrap.
    while True:
        if type(method) is MethodType:
            method = method.__func__
        elif type(method) is FunctionType:
            variables = method.__code__.co_freevars
            if _SENTRY_ORIGINAL not in variables or package_of(method) != "sentry_sdk":
                return method
            method = (method.__closure__ or ())[variables.index(_SENTRY_ORIGINAL)].cell_contents
        else:
            if _author_of(getattr(method, "_self_wrapper", None)) not in _WRAPT_TRACERS:
                return method
            method = getattr(method, "__wrapped__", None)


def _author_of(wrapper: object) -> str:
    """Return the package that defines the wrapper function of a wrapt proxy, or "" if that is unknown."""
    if type(wrapper) is functools.partial and type(wrapper.func) is MethodType:
        # This is Elastic APM's form. Use the object's class, because an application's subclass inherits the method.
        return type(wrapper.func.__self__).__module__.partition(".")[0]
    return package_of(wrapper) if type(wrapper) is FunctionType else ""
