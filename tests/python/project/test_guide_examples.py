"""The examples of docs/guide/lock-types.md."""

import pytest
from support import fixtures

own_server, programs = fixtures.own_server, fixtures.programs


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("reentrant.py", "added tent\nadded stove\n"),
        ("transfer.py", "[b'-20', b'20']\n"),
        ("read_write.py", "rebuilding\nrebuilt\n"),
    ],
    ids=["RLock", "MultiLock", "ReadWriteLock"],
)
def test_example(own_server, programs, name, expected):
    program = programs.recipe(name)
    assert program.wait() == 0
    assert expected in program.output
    assert not own_server.admin().keys("lock:*")
