"""The Sphinx configuration. `make docs` builds the manual and treats warnings as errors.

The pages are written for a Git host and contain no directives, so the hooks below add what the HTML needs.
"""

from __future__ import annotations

import inspect
import re
import shutil
import sys
from pathlib import Path

from sphinx.application import Sphinx
from sphinx.domains.python import PythonDomain
from sphinx.util.inspect import stringify_signature

DOCS = Path(__file__).resolve().parent
CHANGELOG = DOCS.parent / "CHANGELOG.md"
README = DOCS.parent / "README.md"

# The extension of an editable build lies in the clone; an installed package is found without this line.
sys.path.insert(0, str(DOCS.parent))

import aioredlock_c.sync  # noqa: E402 - found by the line above

project = "aioredlock_c"
author = "The aioredlock_c authors"
copyright = "2026, The aioredlock_c authors"
release = version = aioredlock_c.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
root_doc = "README"
myst_heading_anchors = 6
default_role = "code"  # docstrings use single backticks, which read better in help()
smartquotes_action = "D"  # only dashes: Sphinx writes "--" after the name of a parameter

# The build is offline, so it cannot link to the documentation of Python or redis-py. Any other unknown name, such as a
# private type in a signature, is a warning.
nitpicky = True
nitpick_ignore_regex = [
    ("py:.*", r"(Runtime|Timeout|Type|Value)Error|Self|(asyncio|redis\.asyncio|uuid)\..*")
]

autodoc_typehints = "none"  # `add_types` shows them, without the overloads
autodoc_inherit_docstrings = False  # never show redis-py's text as ours
napoleon_attr_annotations = False
napoleon_use_param = False
python_maximum_signature_line_length = 80
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_static_path = ["_static"]
html_css_files = ["phone.css"]
html_title = f"aioredlock_c {release}"
html_copy_source = False


# ---- the Markdown pages ----

API_PAGES = ["api/asyncio", "api/sync", "api/testing", "api/exceptions", "api/types"]
API_NOTE = """
```{seealso}
The [](/api/asyncio.rst), the [](/api/sync.rst) and the [](/api/testing.rst) describe every class, method and argument.
```
"""
CODE_OR_LINK = re.compile(
    r"(?P<code>`+).+?(?P=code)|\[(?P<label>[^][]*)\]\((?P<path>[\w.][\w./-]*)(?P<anchor>#[\w-]+)?\)",
    re.DOTALL,
)


def toctrees(index: str) -> str:
    """Return a sidebar section for each `##` section of docs/README.md, with the pages that its list links to."""
    sections = {
        title: re.findall(r"^- \[.*?\]\((\w+/[\w-]+)\.md\)", body, re.MULTILINE)
        for title, _, body in (section.partition("\n") for section in index.split("\n## ")[1:])
    }
    sections["Reference"] += [*API_PAGES, "changelog"]
    return "".join(
        "\n".join(["\n```{toctree}", f":caption: {title}", ":hidden:", *pages, "```\n"])
        for title, pages in sections.items()
    )


def with_example(index: str) -> str:
    """Insert the first Python example of the project's README below the title and the first paragraph."""
    example = re.findall(r"^```python\n.*?^```$", README.read_text(encoding="utf-8"), re.M | re.S)[0]
    title, introduction, rest = index.split("\n\n", 2)
    return "\n\n".join([title, introduction, example, rest])


def convert_links(text: str, folder: Path) -> str:
    """Convert the links that are relative to `folder`. Those that leave the manual become downloads or plain text."""

    def convert(link: re.Match[str]) -> str:
        if link["code"]:
            return link[0]
        label, target, anchor = link["label"], (folder / link["path"]).resolve(), link["anchor"] or ""
        if target == CHANGELOG:
            target = DOCS / "changelog.md"
        if not target.exists():
            return link[0]  # MyST warns of it
        if target.is_dir():
            return label
        if target.is_relative_to(DOCS):
            return f"[{label}](/{target.relative_to(DOCS).as_posix()}{anchor})"
        return f"[{label}](path:/../{target.relative_to(DOCS.parent).as_posix()})"

    return CODE_OR_LINK.sub(convert, text)


def prepare_page(app: Sphinx, page: str, source: list[str]) -> None:
    path, text = Path(app.env.doc2path(page)), source[0]
    if page == "README":
        app.env.note_dependency(str(README))
        text = with_example(text) + toctrees(text)
    elif page == "changelog":
        app.env.note_dependency(str(CHANGELOG))
        path, text = CHANGELOG, CHANGELOG.read_text(encoding="utf-8")
    elif page == "reference/api":
        text = text.replace("\n", f"\n{API_NOTE}", 1)  # below the title
    source[0] = convert_links(text, path.parent)


def copy_front_page(app: Sphinx, error: Exception | None) -> None:
    if error is None and app.builder.name == "html":
        shutil.copy(app.outdir / "README.html", app.outdir / "index.html")


# ---- the API pages ----

SYNC = "aioredlock_c.sync"

# Sphinx 8.1, the last for Python 3.10, would not link an annotation to its entry in docs/api/types.rst.
PythonDomain.object_types["type"].roles += ("class",)

# What signatures show for the annotations that docs/api/types.rst does not define.
SHOWN_TYPES = {
    "_arguments.Seconds": "Seconds",
    "_AsyncDecorator[object]": "Callable",
    "_SyncDecorator[object]": "Callable",
    "_Locked": "bool | Awaitable[bool]",
    "Client": "AsyncClient | SyncClient",
    "Iterator[Server]": "ContextManager[Server]",
    "Key": "str | Callable[..., LockName]",
    "Redis": "redis.asyncio.Redis",
    "SupportsIndex": "int",
    "Unpack[_AsyncOptions]": "Any",
    "Unpack[_SyncOptions]": "Any",
}
SHOWN_TYPE = re.compile(rf"\b({'|'.join(map(re.escape, SHOWN_TYPES))})(?!\w)")


def add_types(
    app: Sphinx,
    what: str,
    name: str,
    value: object,
    options: object,
    arguments: str | None,
    result: str | None,
) -> tuple[str, str] | None:
    """Return a signature with its annotations as written, because autodoc would expand them to private names."""
    function = value.__init__ if what == "class" else value
    # The pages give the signatures of C methods, and an empty one for a class that users do not create.
    if not inspect.isfunction(function) or (what == "class" and arguments == "()"):
        return None
    signature = inspect.signature(function)
    signature = signature.replace(
        parameters=[each for each in signature.parameters.values() if each.name != "self"]
    )
    text = stringify_signature(signature, show_return_annotation=what != "class")
    arguments, _, result = SHOWN_TYPE.sub(lambda found: SHOWN_TYPES[found[0]], text).partition(" -> ")
    return arguments, result


def link_names(app: Sphinx, what: str, name: str, value: object, options: object, lines: list[str]) -> None:
    """Turn the names of the package's classes and functions in a docstring into links."""

    def link(found: re.Match[str]) -> str:
        # "redis-py's `Lock`" is that library's class, and `locked()` may be the decorator or a method.
        if (
            found[1]
            or found[2] not in aioredlock_c.__all__
            or found[2] in ("locked", name.rpartition(".")[2])
        ):
            return found[0]
        is_sync = name.startswith(f"{SYNC}.") and getattr(aioredlock_c.sync, found[2]).__module__ == SYNC
        return f":py:obj:`{found[2]}{found[3] or ''} <{SYNC if is_sync else project}.{found[2]}>`"

    lines[:] = re.sub(r"(-py's\s(?:\w+\s)?)?(?<!`)`(\w+)(\(\))?`(?!`)", link, "\n".join(lines)).split("\n")


def setup(app: Sphinx) -> None:
    app.connect("source-read", prepare_page)
    app.connect("build-finished", copy_front_page)
    app.connect("autodoc-process-signature", add_types)
    app.connect("autodoc-process-docstring", link_names, priority=600)  # after napoleon, which has 500
