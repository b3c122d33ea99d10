"""The examples of docs/guide/lock-types.md."""

import subprocess
import sys

import pytest
from support.programs import environment
from support.recipes import RECIPES
from support.servers import running_server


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
def test_example(any_server, name, expected):
    with running_server(any_server.kind) as server:
        command = [sys.executable, "-W", "error", RECIPES / name]
        result = subprocess.run(
            command, env=environment(REDIS_URL=server.url), capture_output=True, text=True, timeout=60
        )
        assert (result.returncode, result.stderr) == (0, "")
        assert expected in result.stdout
        assert not server.admin().keys("lock:*")
