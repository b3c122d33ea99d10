"""The public names of the package."""

from __future__ import annotations

import importlib
import logging
from pathlib import Path
from pkgutil import resolve_name
from typing import is_typeddict

import pytest
import redis.exceptions

import aioredlock_c

SHARED_EXPORTS = """
    Hold Lock LockError LockEvent LockLostError LockNotAcquiredError LockNotOwnedError LockStats MultiLock RLock
    ReadWriteLock Semaphore label_locks locked protect_locks stats watch_locks
"""
EXPORTS = {
    "aioredlock_c": f"{SHARED_EXPORTS} Redisson Relay aclose run_as_leader",
    "aioredlock_c.sync": SHARED_EXPORTS,
    "aioredlock_c.holders": "Held Holders PAGE PERMITS Waiter everywhere",
    "aioredlock_c.testing": "Server server",
}

# The members that a class has in both aioredlock_c and aioredlock_c.sync.
SHARED_MEMBERS = {
    "Hold": "ensure_held fence is_locked name release remaining",
    "Lock": """
        LUA_EXTEND_SCRIPT LUA_REACQUIRE_SCRIPT LUA_RELEASE_SCRIPT acquire blocking blocking_timeout do_acquire
        do_extend do_reacquire do_release ensure_held extend fence is_locked locked lua_extend lua_reacquire
        lua_release name owned owner raise_on_release_error reacquire redis register_scripts release remaining
        sleep thread_local timeout
    """,
    "MultiLock": "acquire locked name names redis release",
    "RLock": "acquire locked name names redis release",
    "ReadWriteLock": "name read redis write",
    "Semaphore": "acquire limit locked name redis release",
}
MEMBERS = {
    **{f"aioredlock_c.{name}": f"{names} __aenter__ __aexit__" for name, names in SHARED_MEMBERS.items()},
    **{f"aioredlock_c.sync.{name}": f"{names} __enter__ __exit__" for name, names in SHARED_MEMBERS.items()},
    "aioredlock_c.Lock": f"{SHARED_MEMBERS['Lock']} carry key local uuid __aenter__ __aexit__",
    "aioredlock_c.Redisson": """
        acquire carry ensure_held extend fence is_locked key locked name owner redis release remaining uuid
        __aenter__ __aexit__
    """,
    "aioredlock_c.Relay": "connection_pool",
    "aioredlock_c.LockError": "",
    "aioredlock_c.LockLostError": "reason",
    "aioredlock_c.LockNotAcquiredError": "",
    "aioredlock_c.LockNotOwnedError": "",
    "aioredlock_c.LockEvent": "key outcome phase seconds",
    "aioredlock_c.LockStats": """
        acquired bytes_in bytes_out given_up granted handed_off held_now lost polled protected
        queued_now reconnects released renewals renewed_elsewhere standby_renewals tries waiting_now
    """,
    "aioredlock_c.holders.Held": "asked left name owner value waiters waiting",
    "aioredlock_c.holders.Holders": "all of release",
    "aioredlock_c.holders.Waiter": "age_seconds disconnected owner",
    "aioredlock_c.testing.Server": "down free held held_sync holds pass_time pass_time_sync take up",
}
CONTEXT_MANAGER = {"__enter__", "__exit__", "__aenter__", "__aexit__"}


def members_of(cls: type) -> set[str]:
    """Return the public members of a class, without those of built-in bases. For a TypedDict, return its keys."""
    if is_typeddict(cls):
        return set(cls.__annotations__)
    built_in = {name for base in cls.__mro__ if base.__module__ == "builtins" for name in dir(base)}
    return {name for name in dir(cls) if not name.startswith("_") or name in CONTEXT_MANAGER} - built_in


@pytest.mark.parametrize("module", EXPORTS)
def test_a_module_exports_exactly_the_listed_names(module: str) -> None:
    namespace: dict[str, object] = {}
    exec(f"from {module} import *", {}, namespace)
    assert set(namespace) == set(EXPORTS[module].split())


@pytest.mark.parametrize("path", MEMBERS)
def test_a_class_has_exactly_the_listed_members(path: str) -> None:
    assert members_of(resolve_name(path)) == set(MEMBERS[path].split())


def test_the_members_of_every_exported_class_are_listed() -> None:
    exported = [resolve_name(f"{module}.{name}") for module in EXPORTS for name in EXPORTS[module].split()]
    assert {each for each in exported if isinstance(each, type)} == {resolve_name(path) for path in MEMBERS}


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
