"""The Python examples in the README and the manual run on a real server. tests/README.md has the conventions."""

import ast
import builtins
import inspect
import re
import symtable
import sys
import textwrap
from pathlib import Path

import pytest
from support import fixtures, pages
from support.programs import run_clean
from support.servers import HOST

import aioredlock_c.sync

own_server = fixtures.own_server

# A block is only compiled if it is directly under one of these headings and has one of the names that are listed there.
COMPILED_ONLY = {
    "docs/reference/custom-clients.md#other-clients-relay": {"client"},
    # test_locked.py runs this one as a Celery task.
    "docs/guide/decorator.md#combine-it-with-other-decorators": {"app", "transaction"},
    # test_fastapi_database.py and test_fastapi_recipes.py run these two as dependencies.
    "docs/recipes/fastapi.md#hold-a-lock-in-a-dependency": {"account_lock", "Session"},
    "docs/recipes/fastapi.md#in-a-def-dependency": {"account_lock", "sync_redis"},
}
# Each example starts a server and a process, so those of all other pages are in the slow tier.
QUICK_PAGES = {"README.md", "docs/guide/acquiring.md"}
NEEDS_PYTHON_3_11 = re.compile(r'on_lost="cancel"|asyncio\.timeout\(')
SHORT_TIME_LIMIT = re.compile(r"(socket_timeout|at_most)=")  # a stall of a second or two changes the output

BUILTINS = set(dir(builtins)) - {"sentinel"}  # a variable in the examples, but a builtin since Python 3.15
# A fragment may assume a client, the package's names, a database with transactions, and these steps of an application.
STEPS = {"work", "write", "read_order", "charge"}
ASSUMED = {"redis", "asyncio", "database", *aioredlock_c.__all__, *aioredlock_c.sync.__all__, *STEPS}

ASYNCIO_PROGRAM = f"""
import asyncio, contextlib, types
from redis.asyncio import Redis
from aioredlock_c import *

async def step(*arguments): pass
{" = ".join(STEPS)} = step
database = types.SimpleNamespace(transaction=contextlib.nullcontext)

async def main():
    async with Redis.from_url("redis://localhost") as redis:
{{fragment}}

asyncio.run(main())
"""
SYNC_PROGRAM = f"""
import contextlib, types
from redis import Redis
from aioredlock_c.sync import *

def step(*arguments): pass
{" = ".join(STEPS)} = step
database = types.SimpleNamespace(transaction=contextlib.nullcontext)

def main():
    with Redis.from_url("redis://localhost") as redis:
{{fragment}}

main()
"""
# Runs example.py in a folder, from which it can import the manual's files. Some examples create a client for a
# host such as "node-1". They must not use it, so an attempt to look up its name ends the program.
RUN_IN_FOLDER = f"""
import os, runpy, sys

def forbid_other_hosts(event, arguments):
    if event == "socket.getaddrinfo" and arguments[0] != "{HOST}":
        print("the example connects to", arguments[0], file=sys.stderr, flush=True)
        os._exit(1)

sys.addaudithook(forbid_other_hosts)
os.chdir(sys.argv.pop())
sys.path.insert(0, os.getcwd())
example = runpy.run_path("example.py", run_name="__main__")
"""


def undefined_names(code):
    """Return the names that the code uses without defining or importing them."""

    def globals_in(table):
        yield from (symbol.get_name() for symbol in table.get_symbols() if symbol.is_global())
        for child in table.get_children():
            yield from globals_in(child)

    wrapped = symtable.symtable(f"async def example():\n{textwrap.indent(code, ' ')}", "example", "exec")
    return set(globals_in(wrapped)) - BUILTINS - {"example"}


def compiled(code):
    return compile(code, "example", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)


def program_of(code):
    """Return a complete example unchanged, and a fragment with what it assumes."""
    names = undefined_names(code)
    assert not names - ASSUMED, "define these names in the example, or list them in COMPILED_ONLY"
    if not names and not compiled(code).co_flags & inspect.CO_COROUTINE:
        return code
    without_comments = ast.unparse(ast.parse(code))
    program = ASYNCIO_PROGRAM if re.search(r"\b(async|await) ", without_comments) else SYNC_PROGRAM
    return program.format(fragment=textwrap.indent(code, " " * 8))


def check_example(block, server, folder):
    program = block.code if block.file else program_of(block.code)
    pages.write_files(folder, server.url)
    (folder / "example.py").write_text(pages.redirected(program, server.url), encoding="utf-8")
    printed = run_clean(RUN_IN_FOLDER, folder, allows_losses="LockLostError" in block.code)
    if block.output:
        shown = ".*".join(map(re.escape, block.output.rstrip("\n").split("...")))
        assert re.fullmatch(shown + "\n?", printed, re.DOTALL), f"shown:\n{block.output}\nprinted:\n{printed}"
    if re.search(r"with \w*Lock\(|\.acquire\(", program):
        assert "cmdstat_set" in server.admin().info("commandstats"), "the example never acquires its lock"


def is_compiled_only(block):
    return not COMPILED_ONLY.get(block.section, set()).isdisjoint(re.findall(r"\w+", block.code))


def case(block):
    marks = [] if block.page in QUICK_PAGES and not block.file else [pytest.mark.slow]
    if block.output and SHORT_TIME_LIMIT.search(block.code):
        marks.append(pytest.mark.wall_clock)
    return pytest.param(block, id=block.section, marks=marks)


EXAMPLES = [
    *(block for block in pages.snippets() if not is_compiled_only(block)),
    *(block for block in pages.files().values() if block.output),
]


@pytest.mark.portable
@pytest.mark.parametrize("block", [case(block) for block in EXAMPLES])
def test_the_example_runs(block, own_server, tmp_path):
    if sys.version_info < (3, 11) and (feature := NEEDS_PYTHON_3_11.search(block.code)):
        pytest.skip(f"{feature[0]} needs Python 3.11")
    check_example(block, own_server, tmp_path)


@pytest.mark.parametrize("section", COMPILED_ONLY)
def test_an_example_that_cannot_run_is_valid_python(section):
    blocks = [block for block in pages.snippets() if block.section == section and is_compiled_only(block)]
    assert blocks, "this entry of COMPILED_ONLY matches no example"
    for block in blocks:
        assert compiled(block.code)
        assert not undefined_names(block.code) - ASSUMED - COMPILED_ONLY[section]
        assert not block.output, "the output of an example that is not run cannot be checked"


@pytest.mark.parametrize("page", ["README.md", "docs/guide/quickstart.md"])
def test_the_first_examples_run_as_pasted(page):
    programs = [block.code for block in pages.snippets() if block.page == page and "from_url" in block.code]
    assert programs and programs == [program_of(code) for code in programs]


def test_every_file_is_tested():
    paths = set(Path(__file__).parents[1].rglob("test_*.py")) - {Path(__file__)}
    sources = (path.read_text(encoding="utf-8") for path in paths)
    tests = "".join(
        text for text in sources if re.search(r"fixtures\.programs|pages\.(imported|files)", text)
    )

    def is_named(stem):
        return re.search(rf'["/]{stem}(\.py)?"|\n(import |from |from \w+(\.| import .*)){stem}\b', tests)

    without_output = [name for name, block in pages.files().items() if not block.output]
    assert [name for name in without_output if not is_named(Path(name).stem)] == []


# ---- the conventions ----


@pytest.mark.slow
def test_a_synchronous_fragment_runs_and_its_output_is_compared(own_server, tmp_path):
    def check(rest_of_page):
        code = 'with Lock(redis, "k"):\n    work()\n    print("exists:", redis.exists("k"))\n'
        (block,) = pages.Page("page.md", f"```python\n{code}```\n\n{rest_of_page}").blocks("python")
        check_example(block, own_server, tmp_path)

    check("```text\n...: 1\n```")
    check("A paragraph.\n\n```text\nnot the output\n```")
    with pytest.raises(AssertionError, match="printed:\n *exists: 1"):
        check("```text\nexists:\n```")


def test_a_misspelled_name_is_an_error():
    with pytest.raises(AssertionError, match="Lokc"):
        program_of('async with Lokc(redis, "k"):\n    await work()\n')


@pytest.mark.parametrize(
    "code",
    ['from_url("redis://localhost:6379")', 'Redis(host="localhost")', "Redis()", 'environ["REDIS_URL"]'],
)
def test_an_example_that_could_reach_another_server_is_rejected(code):
    with pytest.raises(AssertionError, match="is not redirected"):
        pages.redirected(code, "redis://test/0")
