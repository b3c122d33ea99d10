"""redis-py's own tests of its synchronous lock, with ours. They are fetched when they run first."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from api.test_redis_py_suite import CLOCK, NO_EXPIRY, RENEWED, fetch
from support.programs import environment
from support.servers import Server

# Cases that cannot hold, and why.
LETS_GO = "wants the lock to stay held where release() raises: ours has let go of it"
CANNOT = {
    "test_lock": NO_EXPIRY,
    "test_default_token_is_random_uuid4": "ours are random uuids of version 8: their holder serves the queue",
    "test_blocking_timeout": CLOCK,
    "test_context_manager_blocking_timeout": CLOCK,
    "test_release_connection_error_preserves_lock_state": LETS_GO,
    "test_release_does_not_clear_another_acquirers_token": LETS_GO,
    "test_extending_lock_with_no_timeout_raises_error": RENEWED,
    "test_reacquiring_lock_with_no_timeout_raises_error": RENEWED,
    "test_context_manager_reacquiring_lock_with_no_timeout_raises_error": RENEWED,
    "test_extend_lock_zero_additional_time_replace_ttl_raises_error": NO_EXPIRY,
    "test_extend_lock_zero_timeout_without_replace_raises_error": NO_EXPIRY,
    "test_reacquire_lock_zero_timeout_keeps_lock": NO_EXPIRY,
}

CONFTEST = """
import pytest, redis

def _get_client(cls, request, **options):
    client = cls(port=PORT, db=9, **options)
    request.addfinalizer(lambda: (client.flushdb(), client.close()))
    return client

@pytest.fixture
def r(request):
    return _get_client(redis.Redis, request)
"""


@pytest.mark.slow
def test_they_pass_with_our_lock(any_server: Server, tmp_path: Path) -> None:
    theirs = fetch("test_lock.py").replace("from .conftest import", "from conftest import")
    ours = theirs.replace("from redis.lock import Lock\n", "from aioredlock_c.sync import Lock\n")
    assert ours != theirs
    (tmp_path / "test_lock.py").write_text(ours)
    (tmp_path / "conftest.py").write_text(CONFTEST.replace("PORT", str(any_server.port)))
    skipped = [f"--deselect=test_lock.py::TestLock::{name}" for name in CANNOT]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *skipped, "test_lock.py"]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment(), capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stdout
