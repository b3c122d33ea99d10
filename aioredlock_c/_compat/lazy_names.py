"""Import a package's public names on first use (PEP 562).

Only applications and forks trigger these imports. The package's modules import each other at the top, so that no lock
operation runs an import; only `locked(limit=...)` imports the semaphore later, when it decorates a function. A module
that is loaded this way must not register fork or exit hooks, and must not bind anything that applications patch, such
as `asyncio.sleep`: it may be loaded while the patch is active.

Bundlers cannot follow these imports, so each package repeats them in a function that is never called.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Mapping
from importlib import import_module

from .fork_hooks import register_at_fork


def lazy_names(
    package: str, modules: Mapping[str, str]
) -> tuple[Callable[[str], object], Callable[[], list[str]]]:
    """Return the `__getattr__` and `__dir__` of a package.

    Args:
        package: The package's `__name__`.
        modules: The relative name of the module that defines each name. Those that are submodules of the package
            become its attributes too, as after an ordinary import.
    """
    namespace = vars(sys.modules[package])
    submodules = {module[1:] for module in modules.values() if not module.startswith("..")}

    def get_attribute(name: str) -> object:
        if name in submodules:
            return import_module(f".{name}", package)
        if name in modules:
            return namespace.setdefault(name, getattr(import_module(modules[name], package), name))
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    def list_attributes() -> list[str]:
        return sorted({*namespace, *modules, *submodules})

    def import_all() -> None:
        """Finish all imports before a fork. A child would wait forever for one that another thread had begun."""
        if threading.active_count() > 1:
            for name in modules.keys() - namespace.keys():
                get_attribute(name)

    register_at_fork(before=import_all)
    return get_attribute, list_attributes
