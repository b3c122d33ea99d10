"""Start the programs of children.py, and talk to them."""

import contextlib
import json

from support.programs import run_clean, start

from contract.holder import finished, in_thread

PROGRAM = "from contract.children import main; main()"


def command(program, scenes, *arguments):
    return json.dumps(
        [program, scenes[0].port, [(str(each.subject), each.name) for each in scenes], *arguments]
    )


async def report_of(child):
    line = await finished(in_thread(child.stdout.readline), "the child process did not report")
    assert line, child.stderr.read()
    return json.loads(line)


async def proceed(child):
    print(file=child.stdin, flush=True)
    return await report_of(child)


@contextlib.asynccontextmanager
async def running(*arguments):
    """Start a program of children.py, and kill it at the end of the block."""
    with start(PROGRAM, command(*arguments), flags=()) as child:
        try:
            assert await report_of(child) == "ready"
            yield child
        finally:
            child.kill()


async def run_to_end(program, scene):
    await in_thread(run_clean, PROGRAM, command(program, [scene]))
