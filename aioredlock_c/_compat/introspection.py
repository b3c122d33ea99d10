"""Make `inspect` and `unittest.mock` see the lock classes as they are documented."""

from __future__ import annotations

import asyncio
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
