"""The tables of docs/reference/api.md name the classes that take each option, and every environment variable."""

import inspect
import re

import pytest
from support.pages import ROOT, Page

import aioredlock_c
from aioredlock_c import sync

PAGE = Page("docs/reference/api.md")
CLASSES = {"Lock", "Redisson", "RLock", "MultiLock", "ReadWriteLock", "Semaphore"}


def names_in(cell):
    """Return the classes or functions that a cell names. After "all", it names the exceptions."""
    names = set(re.findall(r"`@?(\w+)", cell))
    return CLASSES - names if cell.startswith("all") else names


@pytest.mark.parametrize("module", [aioredlock_c, sync])
def test_each_option_is_listed_with_the_classes_that_take_it(module):
    names = {*CLASSES, "locked", "protect_locks"} & set(module.__all__)
    parameters = {name: inspect.signature(getattr(module, name)).parameters for name in names}
    rows = [row for table in PAGE.tables("Option", "Default", "Classes") for row in table[1:]]
    listed = {option.strip("`"): names_in(cell) & names for option, _, cell, _ in rows}
    assert listed == {option: {name for name in names if option in parameters[name]} for option in listed}
    assert parameters["Lock"].keys() - listed.keys() == {"redis", "name", "sleep"}


def test_every_environment_variable_is_listed():
    sources = [ROOT / "setup.py", *(ROOT / "aioredlock_c").rglob("*.py")]
    text = "".join(path.read_text(encoding="utf-8") for path in sources)
    used = set(re.findall(r'"(AIOREDLOCK_\w+)"', text)) - {"AIOREDLOCK_FILES"}  # only for releases
    _, *rows = PAGE.table("Variable")
    assert {name for cell, _ in rows for name in names_in(cell)} == used
