"""Every public name has a complete docstring of our own, and appears in the API reference."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

import aioredlock_c
from aioredlock_c import base, exceptions, holders, sync, testing

PAGES = sorted((Path(__file__).resolve().parents[2] / "docs" / "api").glob("*.rst"))
MODULES = (aioredlock_c, sync, testing, exceptions, holders, base)

CONTEXT_MANAGER = ("__enter__", "__exit__", "__aenter__", "__aexit__")
# These are redis-py's, so the reference pages describe them instead.
FROM_REDIS_PY = {"LockError", "LockNotOwnedError", "register_scripts"}
NOT_CREATED_BY_USERS = {"BaseLock", "Hold", "LockStats", "Server"}
WITHOUT_ERRORS = {"is_locked", "remaining", "uuid", "server", "up", "down", "Holders", "everywhere"}
# These stay importable, but applications do not need them.
NOT_IN_THE_REFERENCE = {"aioredlock_c.holders.PAGE", "aioredlock_c.holders.PERMITS"}


def members_of(cls: type) -> Iterator[tuple[str, object]]:
    """Yield the public members as they are defined, except those of built-in base classes."""
    for name in dir(cls):
        if not name.startswith("_") or name in CONTEXT_MANAGER:
            owner = next(each for each in cls.__mro__ if name in vars(each))
            if owner.__module__ != "builtins" and not isinstance(vars(owner)[name], type):
                yield name, vars(owner)[name]


def public_objects() -> Iterator[tuple[str, object]]:
    for module in MODULES:
        for name in module.__all__:
            value = getattr(module, name)
            yield f"{module.__name__}.{name}", value
            if isinstance(value, type):
                yield from (
                    (f"{module.__name__}.{name}.{each}", member) for each, member in members_of(value)
                )


def last_part(path: str) -> str:
    return path.rpartition(".")[2]


PUBLIC = dict(public_objects())
DOCUMENTED = {
    path: value
    for path, value in PUBLIC.items()
    if (callable(value) or isinstance(value, property)) and last_part(path) not in FROM_REDIS_PY
}


def sections_of(value: object) -> dict[str, str]:
    """Split the object's own docstring. `inspect.getdoc` would return that of a base class if it has none."""
    text = inspect.cleandoc(value.__doc__ or "")
    return dict(re.findall(r"^(\w+):\n((?:    .+\n?)+)", text, re.MULTILINE))


def entries_of(section: str) -> list[str]:
    return re.findall(r"^    \*{0,2}(\w+): \S", section, re.MULTILINE)


def returns_a_value(function: object) -> bool:
    if not inspect.ismethoddescriptor(function):
        return inspect.signature(function).return_annotation != "None"
    stub = ast.parse(Path(aioredlock_c.__file__).with_name("_core.pyi").read_text(encoding="utf-8"))
    (cls,) = (each for each in stub.body if getattr(each, "name", "") == function.__objclass__.__name__)
    (method,) = (each for each in cls.body if getattr(each, "name", "") == function.__name__)
    return ast.unparse(method.returns) != "None"


def gaps_in(name: str, value: object) -> Iterator[str]:
    """Yield what the docstring lacks."""
    if not (value.__doc__ or "").strip():
        yield "no docstring"
    is_class, sections = isinstance(value, type), sections_of(value)
    if is_class and issubclass(value, tuple):
        if entries_of(sections.get("Attributes", "")) != list(value._fields):
            yield "Attributes differs from the fields"
        return
    if is_class and (issubclass(value, Exception) or name in NOT_CREATED_BY_USERS):
        return
    if isinstance(value, property) or name in CONTEXT_MANAGER:
        return
    parameters = inspect.signature(value.__init__ if is_class else value).parameters
    if entries_of(sections.get("Args", "")) != [each for each in parameters if each != "self"]:
        yield "Args differs from the signature"
    if (not is_class and returns_a_value(value)) != bool({"Returns", "Yields"} & set(sections)):
        yield "Returns differs from the signature"
    if name not in WITHOUT_ERRORS and not entries_of(sections.get("Raises", "")):
        yield "no Raises"


def reference_name(path: str) -> str:
    """Return the name under which the pages list an object that has several import paths."""
    for module in (sync, exceptions):
        for name in module.__all__:
            if getattr(module, name) is getattr(aioredlock_c, name):
                path = re.sub(rf"^{module.__name__}\.{name}\b", f"aioredlock_c.{name}", path)
    return path.replace("base.BaseLock.", "Redisson.")


def names_in_reference() -> set[str]:
    """Return the full name of everything that the pages define with a directive."""
    names = set()
    directive = r"^( *)\.\. (?:auto|py:)(\w+):: ([\w.]+).*((?:\n {12,}\w+$)*)"
    for page in PAGES:
        module = cls = ""
        text = page.read_text(encoding="utf-8")
        for indent, kind, first, others in re.findall(directive, text, re.MULTILINE):
            if kind.endswith("module"):
                module = first
            elif indent:
                names |= {f"{cls}.{each}" for each in (first, *others.split())}
            else:
                cls = first if "." in first else f"{module}.{first}"
                names |= {cls, *(f"{module}.{each}" for each in others.split())}
                attributes = sections_of(PUBLIC.get(cls)).get("Attributes", "")
                names |= {f"{cls}.{each}" for each in entries_of(attributes)}
    return names


@pytest.mark.parametrize("module", MODULES, ids=lambda module: module.__name__)
def test_modules_have_docstrings(module: ModuleType) -> None:
    assert module.__doc__


def test_docstrings_are_complete() -> None:
    assert {"aioredlock_c.Lock.is_locked", "aioredlock_c.sync.RLock.release"} <= set(DOCUMENTED)
    gaps = [f"{path}: {gap}" for path, value in DOCUMENTED.items() for gap in gaps_in(last_part(path), value)]
    assert gaps == []


def test_no_method_shows_the_docstring_of_redis_py() -> None:
    modules = {path: getattr(value, "__module__", None) or "" for path, value in DOCUMENTED.items()}
    assert [path for path, module in modules.items() if module.startswith("redis.")] == []


@pytest.mark.parametrize(
    ("section", "gap"),
    [
        ("Args", "Args differs from the signature"),
        ("Returns", "Returns differs from the signature"),
        ("Raises", "no Raises"),
    ],
)
def test_a_removed_section_is_found(monkeypatch: pytest.MonkeyPatch, section: str, gap: str) -> None:
    method = aioredlock_c.Lock.acquire
    monkeypatch.setattr(method, "__doc__", method.__doc__.replace(f"{section}:", ""))
    assert list(gaps_in("acquire", method)) == [gap]


def test_every_public_name_is_in_the_reference() -> None:
    expected = {reference_name(path) for path in PUBLIC if last_part(path) not in CONTEXT_MANAGER}
    assert expected - names_in_reference() == NOT_IN_THE_REFERENCE


@pytest.mark.parametrize("module", [aioredlock_c, sync], ids=["asyncio", "sync"])
def test_instance_attributes_are_in_the_reference(module: ModuleType) -> None:
    with testing.server():
        locks = [
            *(kind(None, "a") for kind in (module.Lock, module.RLock, module.ReadWriteLock)),
            module.MultiLock(None, ["a"]),
            module.Semaphore(None, "a", 1),
        ]
    attributes = {
        f"{module.__name__}.{type(lock).__name__}.{name}"
        for lock in locks
        for name in vars(lock)
        if not name.startswith("_")
    }
    assert f"{module.__name__}.ReadWriteLock.read" in attributes
    assert attributes - names_in_reference() == set()
