"""docs/internals/wire-protocol.md names every script and command that locks send."""

from __future__ import annotations

import ast
import importlib
import re
from pathlib import Path

from support.pages import ROOT, Page

from aioredlock_c._queries.queries import Script

PAGE = Page("docs/internals/wire-protocol.md")
WORDS = set(re.findall(r"[\w-]+", PAGE.text))
# The folders whose modules talk to a server on behalf of locks.
MODULES = [
    path
    for folder in ("_clients", "_holds", "_primitives", "_queries", "_session", "_transport")
    for path in sorted((ROOT / "aioredlock_c" / folder).rglob("*.py"))
]
LUA_CALL = re.compile(r"redis\.p?call\(")
COMMAND_WORD = re.compile(r"[A-Z][A-Z-]{2,}( [A-Z-]+)*")


def scripts_of(path: Path) -> dict[str, str]:
    """Return the Lua texts that a module defines, by name."""
    module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
    values = {
        name: getattr(module, name) for name in re.findall(r"^(\w+) = ", path.read_text(), re.MULTILINE)
    }
    texts = {name: value.text if isinstance(value, Script) else value for name, value in values.items()}
    return {name: text for name, text in texts.items() if isinstance(text, str) and LUA_CALL.search(text)}


def command_words_of(path: Path) -> set[str]:
    """Return the words of a module's upper-case literals: commands, subcommands and error codes."""
    words: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Constant) and isinstance(node.value, str | bytes):
            text = node.value.decode("latin-1") if isinstance(node.value, bytes) else node.value
            if COMMAND_WORD.fullmatch(text.strip()):
                words.update(text.split())
    return words


def test_every_verb_of_the_engine_has_a_section() -> None:
    verbs = re.findall(r"^    \[ARL_(\w+)\] = ", (ROOT / "src/resp/scripts.c").read_text(), re.MULTILINE)
    headings = " ".join(heading.text for heading in PAGE.headings)
    assert "TRY" in verbs
    assert set(verbs) - set(re.findall(r"\w+", headings)) == set()


def test_every_python_script_is_named() -> None:
    scripts = {name: text for path in MODULES for name, text in scripts_of(path).items()}
    assert {"FENCE_SCRIPT", "UPDATE_BOARD"} <= set(scripts)
    documented = [text for name, text in scripts.items() if name in WORDS]
    # A private constant may be a fragment of a documented script.
    missing = [
        name
        for name, text in scripts.items()
        if name not in WORDS and not (name.startswith("_") and any(text in each for each in documented))
    ]
    assert missing == []


def test_every_python_command_is_named() -> None:
    words = {word for path in MODULES for word in command_words_of(path)}
    assert {"SSUBSCRIBE", "SENTINEL", "ENTER"} <= words
    assert words - WORDS == set()
