"""Settings of Sphinx. `make docs` builds the pages, with every warning an error."""

from __future__ import annotations

import pathlib
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent

# The extension of an editable build lies in the clone; an installed package is found without this line.
sys.path.insert(0, str(ROOT))

import aioredlock_c  # noqa: E402 - found by the line above

project = "aioredlock_c"
author = "The aioredlock_c authors"
copyright = "2026, The aioredlock_c authors"
release = version = aioredlock_c.__version__

extensions = ["sphinx.ext.autodoc", "sphinx.ext.napoleon"]
default_role = "code"
nitpicky = True
smartquotes = False

# The types of the standard library and of the clients have their own documents; the build fetches nothing.
nitpick_ignore_regex = [
    (r"py:.*", r"(asyncio|collections|contextlib|datetime|redis|types|typing|uuid|valkey)\..*"),
    (r"py:class", r"(Any|Seconds|Self|TracebackType|Coroutine|Generator|Awaitable|UUID)"),
    (r"py:exc", r".*(Lock|LockLost|LockNotOwned|Redis|Runtime|Timeout|Type|Value)Error"),
]

autodoc_member_order = "bysource"
autodoc_typehints = "none"

napoleon_use_ivar = True
napoleon_use_param = False

html_theme = "furo"
html_static_path = ["_static"]
html_title = f"aioredlock_c {release}"
