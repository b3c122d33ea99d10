"""The public names of the package."""

from __future__ import annotations

import importlib
import logging
from pathlib import Path
from typing import Any

import pytest
import redis.exceptions

import aioredlock_c

EXPORTS = {
    "Redisson",
    "Relay",
    "Semaphore",
    "aclose",
    "stats",
    "watch_locks",
    "LockEvent",
    "LockLostError",
    "LockNotAcquiredError",
    "LockNotOwnedError",
}
MEMBERS = [
    *("acquire", "release", "extend", "locked", "is_locked", "ensure_held", "remaining", "uuid", "fence"),
    *("owner", "key", "name", "redis", "carry", "__aenter__", "__aexit__"),
]


def test_the_public_names_are_exported() -> None:
    assert set(aioredlock_c.__all__) >= EXPORTS
    for name in aioredlock_c.__all__:
        assert hasattr(aioredlock_c, name), name
    namespace: dict[str, Any] = {}
    exec("from aioredlock_c import *", namespace)
    assert EXPORTS <= set(namespace)


def test_the_exceptions_derive_from_those_of_redis_py() -> None:
    assert aioredlock_c.LockNotOwnedError is redis.exceptions.LockNotOwnedError
    assert issubclass(aioredlock_c.LockNotAcquiredError, redis.exceptions.LockError)
    assert issubclass(aioredlock_c.LockLostError, redis.exceptions.LockNotOwnedError)
    assert not issubclass(aioredlock_c.LockNotAcquiredError, redis.exceptions.LockNotOwnedError)


def test_types_are_shipped() -> None:
    package = Path(aioredlock_c.__file__).parent
    assert (package / "py.typed").exists()
    assert (package / "_core.pyi").exists()


def test_redisson_has_its_public_module_and_name() -> None:
    assert aioredlock_c.Redisson.__module__ == "aioredlock_c"
    assert aioredlock_c.Redisson.__name__ == aioredlock_c.Redisson.__qualname__ == "Redisson"


def test_one_logger_without_handlers_of_its_own() -> None:
    handlers = logging.getLogger("aioredlock_c").handlers
    assert all(isinstance(handler, logging.NullHandler) for handler in handlers)


def test_no_member_is_public_by_accident() -> None:
    public = {name for name in dir(aioredlock_c.Redisson) if not name.startswith("_")}
    assert public == {name for name in MEMBERS if not name.startswith("_")}


@pytest.mark.parametrize(
    ("module", "names"),
    {
        "lock": "Lock LockError LockLostError LockNotAcquiredError LockNotOwnedError",
        "sync.lock": "LockError LockLostError LockNotAcquiredError LockNotOwnedError",
        "redisson": "Redisson",
        "semaphore": "Semaphore",
        "owner": "label_locks",
        "watching": "LockEvent watch_locks",
        "exceptions": "LockError LockLostError LockNotAcquiredError LockNotOwnedError",
        "sync": "LockError LockLostError LockNotAcquiredError LockNotOwnedError stats watch_locks label_locks",
    }.items(),
)
def test_import_paths(module, names):
    for name in names.split():
        assert getattr(importlib.import_module(f"aioredlock_c.{module}"), name) is getattr(aioredlock_c, name)


def test_the_parts_of_the_demo_stay_importable():
    names = "NEXT NO_SERVER PROCESSES TASKS conduct count end_with_parent own_server run server_program work"
    assert set(names.split()) <= set(vars(importlib.import_module("aioredlock_c.demo")))
