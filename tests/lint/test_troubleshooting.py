"""docs/operations/troubleshooting.md quotes only messages that the package has."""

import ast
import re

import pytest
from support.pages import ROOT, Page

PAGE = Page("docs/operations/troubleshooting.md")
TREES = [ast.parse(path.read_text()) for path in [ROOT / "setup.py", *(ROOT / "aioredlock_c").rglob("*.py")]]
CELLS = [row[0] for table in PAGE.tables("Message") for row in table[1:]]
QUOTES = [quote for cell in CELLS for quote in re.findall("`(.+?)`", cell)]


def python_strings(tree):
    """Yield the string literals, except docstrings."""
    docstrings = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            yield node.value


def c_strings(path):
    source = re.sub(r"/\*.*?\*/", "", path.read_text(), flags=re.S)
    return re.findall(r'"((?:[^"\\\n]|\\.)*)"', re.sub(r'"\s*\n\s*"', "", source))


STRINGS = "\0".join(
    [text for tree in TREES for text in python_strings(tree)]
    + [text for path in (ROOT / "src/python").glob("*.c") for text in c_strings(path)]
)


def parts_of(quote):
    """Split a quote where the package inserts a value or joins two texts."""
    return [part.strip() for part in re.split(r"\.\.\.|[:,] ", quote)]


def exists(quote):
    return all(part in STRINGS for part in parts_of(quote))


def test_every_quoted_message_exists():
    assert len(QUOTES) > 20
    assert [quote for quote in QUOTES if not exists(quote)] == []


@pytest.mark.parametrize("quote", ["was lost: it fell asleep", "The exceptions of locks"])
def test_other_text_does_not_count(quote):
    assert not exists(quote)  # the second is in a docstring
