"""Build the name of a lock from a format string and the arguments of a call."""

from __future__ import annotations

import inspect
import re
import string
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from inspect import Parameter

from .. import _arguments
from .._log import log

_FORMATTER = string.Formatter()
_MEMORY_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]{6,}")


class KeyTemplate:
    """A format string over a function's parameters. Call it with the function's arguments.

    Args:
        is_wrapper: The function is another decorator's wrapper, which may add or consume arguments.
        advice: Sentences that precede the usual remedy for an invalid string.

    Raises:
        ValueError: The string is empty or malformed, or has a field that is not a parameter.
    """

    def __init__(
        self, template: str, signature: inspect.Signature, function_name: str, is_wrapper: bool, advice: str
    ) -> None:
        self._template = template = _arguments.key_text("key", str.__str__(template))  # a str Enum's value
        self._signature, self._function_name, self._is_wrapper = signature, function_name, is_wrapper
        self._used: set[str] = set()  # the parameters that the template refers to
        self._warned_fields: set[str] = set()
        self._warned_of_positions = False
        try:
            for field in _fields(template):
                self._used.add(parameter := re.split(r"[.\[]", field)[0])
                if parameter not in signature.parameters:
                    parameters = ", ".join(signature.parameters)
                    raise ValueError(f"{{{field}}} is not a parameter of {function_name}({parameters})")
        except ValueError as error:
            raise ValueError(
                f"key {template!r} is invalid: {error}. {advice}Double literal braces, as in the hash tag {{{{tag}}}}"
            ) from None
        self._parts = list(_FORMATTER.parse(template))

    def __call__(self, /, *args: object, **kwargs: object) -> str:
        """Return the lock's name. Raises TypeError if the arguments do not fit, or its text differs by process."""
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:
            if not self._is_wrapper:
                raise TypeError(f"{self._function_name}(): {error}") from None
            bound = self._bind_fields(args, kwargs)
        bound.apply_defaults()
        name = ""
        for literal, field, spec, conversion in self._parts:
            name += literal
            if field is not None:
                value, _ = _FORMATTER.get_field(field, (), bound.arguments)
                converted = _FORMATTER.convert_field(_with_sorted_dicts(value), conversion)
                text = format(converted, (spec or "").format_map(bound.arguments))
                self._check_stable(field, value, converted if conversion else text)
                name += text
        return name

    def _bind_fields(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> inspect.BoundArguments:
        """Bind a call that does not fit the signature, because a wrapper adds or consumes some of its arguments."""
        parameters = self._signature.parameters
        kinds = [each.kind for each in parameters.values()]
        positional = [each for each in parameters.values() if each.kind <= Parameter.POSITIONAL_OR_KEYWORD]
        if Parameter.VAR_POSITIONAL not in kinds:
            args = args[: len(positional)]
        added = [
            each for each in positional[len(args) :] if each.default is each.empty and each.name not in kwargs
        ]
        if Parameter.VAR_KEYWORD not in kinds:
            kwargs = {name: value for name, value in kwargs.items() if name in self._used}
        try:
            bound = self._signature.bind_partial(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self._function_name}(): {error}") from None
        bound.apply_defaults()
        if missing := sorted(self._used - bound.arguments.keys()):
            raise TypeError(
                f"{self._function_name}(): key {self._template!r} needs the argument {missing[0]!r}. If another "
                "decorator adds or moves arguments, use a function as key"
            )
        given = [each.name for each in positional[: len(args)] if each.name not in ("self", "cls")]
        # The wrapper may insert its argument first instead of last, and the key would then read the wrong ones. That
        # cannot be so if the key uses the first parameter, because a key never uses an argument that the wrapper adds.
        may_be_shifted = added and not self._used.isdisjoint(given) and given[0] not in self._used
        if may_be_shifted and not self._warned_of_positions:
            self._warned_of_positions = True
            log.warning(
                "key %r assumes that another decorator adds the argument %r of %s(). If so, make that parameter "
                "keyword-only. If it inserts an earlier one, the lock has the wrong name: use a function as key",
                self._template,
                added[0].name,
                self._function_name,
            )
        return bound

    def _check_stable(self, field: str, value: object, text: str) -> None:
        """Raise TypeError if a field's text differs between processes. Warn if it differs between Python versions."""
        if _arguments.is_ambiguous_member(value) and field not in self._warned_fields:
            self._warned_fields.add(field)
            _arguments.log_ambiguous_member(value, f"key {self._template!r}", f"{{{field}.value}}")
        if isinstance(value, (str, bytes, int)):
            return
        if _MEMORY_ADDRESS.search(text):
            cause = "a memory address"
        elif _shows_set(value, text, set()):
            cause = "a set in arbitrary order"
        else:
            return
        raise TypeError(
            f"key {self._template!r}: the text of {{{field}}} ({type(value).__name__}) contains {cause}, so each "
            f"process would use a different lock. Use an attribute, such as {{{field}.id}}, or a function as key"
        )


def _fields(template: str) -> Iterator[str]:
    """Yield the fields, including those inside a format specification. Raises ValueError for bad syntax."""
    for _, field, spec, conversion in _FORMATTER.parse(template):
        if field is not None:
            _FORMATTER.convert_field("", conversion)
            yield field
            yield from _fields(spec or "")


def _with_sorted_dicts(value: object) -> object:
    """Give equal dicts the same text, whatever the order of their items."""
    if type(value) is dict:
        return {key: _with_sorted_dicts(value[key]) for key in sorted(value, key=repr)}
    if type(value) is list or type(value) is tuple:
        return type(value)(map(_with_sorted_dicts, value))
    return value


def _shows_set(value: object, text: str, visited: set[int]) -> bool:
    """Return whether `text` includes a set that is `value` or a part of it."""
    if id(value) in visited:
        return False
    visited.add(id(value))
    parts: Iterable[object]
    if isinstance(value, (set, frozenset)):
        return repr(value) in text
    if isinstance(value, dict):
        parts = (*value, *value.values())
    elif isinstance(value, (list, tuple, deque)):
        parts = value
    else:  # dataclasses and similar models print their attributes as name=value
        names = (*getattr(value, "__dict__", ()), *getattr(type(value), "__slots__", ()))
        parts = [getattr(value, name, None) for name in names if f"{name}=" in text]
    return any(_shows_set(part, text, visited) for part in parts)
