"""The Sphinx configuration. `make docs` builds the manual and treats warnings as errors."""

from __future__ import annotations

import pathlib
import re
import sys

from sphinx.application import Sphinx

ROOT = pathlib.Path(__file__).resolve().parent.parent

# The extension of an editable build lies in the clone; an installed package is found without this line.
sys.path.insert(0, str(ROOT))

import aioredlock_c.sync  # noqa: E402 - found by the line above

project = "aioredlock_c"
author = "The aioredlock_c authors"
copyright = "2026, The aioredlock_c authors"
release = version = aioredlock_c.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
default_role = "code"  # docstrings use single backticks, which read better in help()
nitpicky = True
exclude_patterns = ["README.md"]  # index.rst includes it
myst_heading_anchors = 4
smartquotes_action = "D"  # only dashes: Sphinx writes "--" after the name of a parameter

# The build is offline, so it cannot link to the documentation of Python's built-in exceptions.
nitpick_ignore = [("py:exc", name) for name in ("RuntimeError", "TimeoutError", "TypeError", "ValueError")]

# The annotations use private aliases, so the docstrings describe the types instead.
autodoc_typehints = "none"
autodoc_inherit_docstrings = False  # never show redis-py's text as ours
napoleon_attr_annotations = False
napoleon_use_param = False
python_maximum_signature_line_length = 100
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_static_path = ["_static"]
html_css_files = ["tables.css"]
html_title = f"aioredlock_c {release}"


# Each docstring is complete, for help(). The hooks below remove the repetition from the HTML, and add links.

SYNC = "aioredlock_c.sync."
ARGUMENT = re.compile(r"^    (\w+): .*\n(?:        .*\n)*", re.MULTILINE)
MIN_SHARED_WORDS = 12  # a shorter description is quicker to read again than to look up
DURATIONS = re.compile(
    r" ?Durations\sare\sseconds\s[^.]+\sobjects\.(?=\n\n)|(?<=\n)Durations are seconds [^.]+\. "
)
STATED_ONCE = (  # the API pages say this at their top
    r"    TypeError: (An argument has the wrong type, or the|The) client is not supported\.\n",
    r"    TypeError: `\w+` is not a (duration|`str`, `bytes`, `int` or `uuid.UUID`)\.\n",
    r"    ValueError: (An argument|`\w+`|`\w+` or `\w+`) is out of range\.\n",
    r"    ValueError: `blocking_timeout` is negative\.\n",
    r"    RedisError: The server is unavailable or (returned an error|denied a command)\.\n",
    r"    RedisError: The server returned an error, or was unavailable (until|beyond) [^.]+\.\n",
)
# A guide has the examples and explanations of these, and the reference links to it.
WITH_A_GUIDE = {
    f"aioredlock_c.{name}"
    for name in ("RLock", "MultiLock", "ReadWriteLock", "Semaphore", "locked", "Relay", "protect_locks")
}
DESCRIPTION = re.compile(r"(?<=\n\n).*?(?=^Args:$)", re.DOTALL | re.MULTILINE)
CALLBACK = re.compile(r"`on_lost\((?!lock)\w+, error\)`")
# A name that follows "redis-py's" or "aioredlock-py's" is that library's class.
NAME = re.compile(r"(-py's\s(?:\w+\s)?)?(?<!`)`(\w+)(\(\))?`(?!`)")

first_use: dict[str, str] = {}  # each description on the current page, and the object that has it first


def link_to(name: str) -> str:
    return f":py:obj:`{name.removeprefix('aioredlock_c.')} <{name}>`"


def summary_of(text: str) -> str:
    return text.partition("\n\n")[0].strip()


def section_of(text: str, title: str) -> str:
    found = re.search(rf"^{title}:\n(?:    .*\n)+", text, re.MULTILINE)
    return found[0] if found else ""


def share_arguments(name: str, section: str) -> str:
    """Replace the descriptions that the page already has with links. A description that differs always stays."""
    own, shared = "Args:\n", {}
    for entry in ARGUMENT.finditer(section):
        words = CALLBACK.sub("`on_lost(lock, error)`", entry[0]).split()
        first = first_use.setdefault(" ".join(words), name)
        if first == name or len(words) < MIN_SHARED_WORDS:
            own += entry[0]
        elif call := CALLBACK.search(entry[0]):
            own += f"    {entry[1]}: As for {link_to(first)}, but called as {call[0]}.\n"
        else:
            shared.setdefault(first, []).append(entry[1])
    own += ARGUMENT.sub("", section.removeprefix("Args:\n"))  # **options
    return own + "".join(
        f"    {', '.join(each)}: As for {link_to(first)}.\n" for first, each in shared.items()
    )


def shorten(app: object, what: str, name: str, value: object, options: object, lines: list[str]) -> None:
    """Shorten a docstring before napoleon converts its sections."""
    if what not in ("class", "function", "method"):
        return
    text = DURATIONS.sub("", "\n".join(lines) + "\n")
    if name in WITH_A_GUIDE:
        text = DESCRIPTION.sub("", text, count=1)
    if name.startswith(SYNC):
        counterpart = name.replace(SYNC, "aioredlock_c.")
        text = f"{summary_of(text)} :py:obj:`Details <{counterpart}>`\n\n{section_of(text, 'Attributes')}"
    elif ".do_" in name:  # redis-py's extension points
        text = f"{summary_of(text)}\n"
    elif (first := first_use.setdefault(text, name)) != name:
        text = f"The same as {link_to(first)}.\n"
    elif arguments := section_of(text, "Args"):
        text = text.replace(arguments, share_arguments(name, arguments))
    text = re.sub("|".join(STATED_ONCE), "", text)
    lines[:] = re.sub(r"\nRaises:\n(?!    )", "", text).split("\n")


def add_links(app: object, what: str, name: str, value: object, options: object, lines: list[str]) -> None:
    """Turn the names of the package's classes and functions into links."""

    def replace(found: re.Match[str]) -> str:
        target = found[2]
        # `locked()` may be the decorator or a method.
        if (
            found[1]
            or target not in aioredlock_c.__all__
            or target == "locked"
            or name.endswith(f".{target}")
        ):
            return found[0]
        is_sync = (
            name.startswith(SYNC) and getattr(aioredlock_c.sync, target).__module__ == "aioredlock_c.sync"
        )
        prefix = SYNC if is_sync else "aioredlock_c."
        return f":py:obj:`{target}{found[3] or ''} <{prefix}{target}>`"

    lines[:] = NAME.sub(replace, "\n".join(lines)).split("\n")


def link_changelog(app: Sphinx, page: str, source: list[str]) -> None:
    source[0] = source[0].replace("](../../CHANGELOG.md", "](/changelog.md")


def setup(app: Sphinx) -> None:
    app.connect("source-read", link_changelog)
    app.connect("source-read", lambda *_: first_use.clear())
    app.connect("autodoc-process-docstring", shorten, priority=400)  # napoleon has 500
    app.connect("autodoc-process-docstring", add_links, priority=600)
