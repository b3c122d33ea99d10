"""The Python examples in the README and the manual run on a real server. Named files have their own tests."""

import ast
import builtins
import re
import symtable
import sys
import textwrap

import pytest
from support import pages
from support.programs import run_clean
from support.servers import running_server

import aioredlock_c

URL = "redis://localhost"
BUILTINS = set(dir(builtins)) - {"sentinel"}  # a variable in the examples, but a builtin since Python 3.15

# A fragment may assume an asyncio client, the package's names, and these steps of an application.
STEPS = {"work", "prepare", "write", "read_order", "charge"}
ASSUMED = {"redis", *aioredlock_c.__all__, *STEPS}
FRAGMENT_PROGRAM = f"""
import asyncio
from redis.asyncio import Redis
from aioredlock_c import *

async def step(*arguments): pass
{" = ".join(STEPS)} = step

async def main():
    async with Redis.from_url("{URL}") as redis:
{{fragment}}

asyncio.run(main())
"""


def undefined_names(code):
    """Return the names that the code uses without defining or importing them."""

    def globals_in(table):
        yield from (symbol.get_name() for symbol in table.get_symbols() if symbol.is_global())
        for child in table.get_children():
            yield from globals_in(child)

    wrapped = symtable.symtable(f"async def example():\n{textwrap.indent(code, ' ')}", "example", "exec")
    return set(globals_in(wrapped)) - BUILTINS - {"example"}


def program_of(code):
    """Return a complete example unchanged, a fragment with what it assumes, or None if it assumes more."""
    names = undefined_names(code)
    if not names:
        return code
    return FRAGMENT_PROGRAM.format(fragment=textwrap.indent(code, " " * 8)) if names <= ASSUMED else None


BLOCKS = {f"{block.section}-{number}": block.code for number, block in enumerate(pages.snippets())}
PROGRAMS = {name: program for name, code in BLOCKS.items() if (program := program_of(code))}


@pytest.mark.parametrize("name", PROGRAMS)
def test_the_example_runs(name, any_server):
    program = PROGRAMS[name]
    if 'on_lost="cancel"' in program and sys.version_info < (3, 11):
        pytest.skip('on_lost="cancel" needs Python 3.11')
    with running_server(any_server.kind) as server:
        run_clean(pages.redirected(program, server.url))
        acquired = "cmdstat_set" in server.admin().info("commandstats")
    assert acquired or not re.search(r"with \w*Lock\(|\.acquire\(", program)


@pytest.mark.parametrize("name", sorted(BLOCKS.keys() - PROGRAMS.keys()))
def test_a_fragment_that_cannot_run_is_valid_python(name):
    assert compile(BLOCKS[name], name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)


@pytest.mark.parametrize("page", ["README.md", "docs/guide/quickstart.md"])
def test_the_first_examples_run_as_pasted(page):
    programs = [block.code for block in pages.snippets() if block.page == page and URL in block.code]
    assert programs and not any(map(undefined_names, programs))
