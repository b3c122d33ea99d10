"""Make `inspect` and `unittest.mock` see lock classes and decorated functions as they are documented."""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
from collections.abc import Callable
from types import MethodDescriptorType
from typing import TypeVar

FunctionT = TypeVar("FunctionT", bound=Callable[..., object])


class CoroutineMethod(property):
    """A C method that counts as `async def`, so that `mock.patch` and `create_autospec` use an AsyncMock for it."""

    def __init__(self, method: MethodDescriptorType) -> None:
        super().__init__(method.__get__)
        self.__doc__ = method.__doc__
        if sys.version_info >= (3, 12):
            inspect.markcoroutinefunction(self)
        else:
            self._is_coroutine = asyncio.coroutines._is_coroutine  # type: ignore[attr-defined]

    def __call__(self, instance: object, *arguments: object) -> object:
        return self.__get__(instance)(*arguments)


def hide_var_keywords(function: FunctionT) -> FunctionT:
    """Remove `**unknown` from the signature. It exists only to improve an error message."""
    signature = inspect.signature(function)
    visible = [each for each in signature.parameters.values() if each.kind is not each.VAR_KEYWORD]
    function.__signature__ = signature.replace(parameters=visible)  # type: ignore[attr-defined]
    return function


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Return a signature, even if its annotations use names that are not defined yet."""
    if sys.version_info >= (3, 14):
        import annotationlib  # `inspect` has loaded it

        return inspect.signature(function, annotation_format=annotationlib.Format.FORWARDREF)
    return inspect.signature(function)


def wraps_with_signature(function: Callable[..., object]) -> Callable[[FunctionT], FunctionT]:
    """Like `functools.wraps`, but also for `inspect.getfullargspec`, with which Celery checks a task's arguments."""

    def decorate(wrapper: FunctionT) -> FunctionT:
        functools.update_wrapper(wrapper, function)
        if not hasattr(function, "__wrapped__"):  # another decorator's wrapper may take other arguments
            wrapper.__signature__ = signature_of(function)  # type: ignore[attr-defined]
        return wrapper

    return decorate
