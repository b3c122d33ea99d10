"""Run redis-py's own tests of its synchronous lock against `sync.Lock`. They are downloaded on the first run."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from api.test_redis_py_suite import CLOCK, NO_EXPIRY, RENEWED, fetch
from support.programs import environment
from support.servers import Server

# The tests that cannot pass, and why.
ALWAYS_RELEASES = "expects the lock to stay held if release() raises, but our hold has ended"
EXCLUDED = {
    "test_lock": NO_EXPIRY,
    "test_default_token_is_random_uuid4": "our tokens are UUIDs of version 8, which mark holders that serve the queue",
    "test_blocking_timeout": CLOCK,
    "test_context_manager_blocking_timeout": CLOCK,
    "test_release_connection_error_preserves_lock_state": ALWAYS_RELEASES,
    "test_release_does_not_clear_another_acquirers_token": ALWAYS_RELEASES,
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
def test_redis_pys_tests_pass_with_the_synchronous_lock(any_server: Server, tmp_path: Path) -> None:
    original = fetch("test_lock.py").replace("from .conftest import", "from conftest import")
    patched = original.replace("from redis.lock import Lock\n", "from aioredlock_c.sync import Lock\n")
    assert patched != original
    (tmp_path / "test_lock.py").write_text(patched)
    (tmp_path / "conftest.py").write_text(CONFTEST.replace("PORT", str(any_server.port)))
    skipped = [f"--deselect=test_lock.py::TestLock::{name}" for name in EXCLUDED]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *skipped, "test_lock.py"]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment(), capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stdout
