"""Run redis-py's own tests of its asyncio lock with our Lock. The first run downloads them."""

from __future__ import annotations

import importlib.metadata
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import pytest
from support.programs import environment
from support.servers import Server

ROOT = Path(__file__).resolve().parents[3]

# The tests that cannot pass, with the reasons.
NO_EXPIRY = "expects a key without a TTL, but our keys expire after a crash"
CLOCK = "replaces the clock of redis-py's module"
RENEWED = "expects extend() to fail without a timeout, but we renew such a lock"
EXCLUDED = {
    "test_lock": NO_EXPIRY,
    "test_default_token_is_random_uuid4": "our tokens have version 8, which marks a holder that serves the queue",
    "test_blocking_timeout": CLOCK,
    "test_acquire_sleep_overrides_constructor_sleep": CLOCK,
    "test_blocking_timeout_sleep_overrides_constructor_sleep": CLOCK,
    "test_blocking_first_positional_still_binds": CLOCK,
    "test_high_sleep_small_blocking_timeout": CLOCK,
    "test_extending_lock_with_no_timeout_raises_error": RENEWED,
    "test_reacquiring_lock_with_no_timeout_raises_error": RENEWED,
    "test_extend_lock_zero_additional_time_replace_ttl_raises_error": NO_EXPIRY,
    "test_extend_lock_zero_timeout_without_replace_raises_error": NO_EXPIRY,
    "test_reacquire_lock_zero_timeout_keeps_lock": NO_EXPIRY,
}

CONFTEST = """
import pytest_asyncio
import redis.asyncio

@pytest_asyncio.fixture
async def create_redis():
    clients = []
    async def make(**options):
        clients.append(redis.asyncio.Redis(port=PORT, db=9, **options))
        return clients[-1]
    yield make
    for client in clients:
        await client.flushdb()
        await client.aclose()

@pytest_asyncio.fixture
async def r(create_redis):
    return await create_redis()
"""


def fetch(name: str) -> str:
    """Return the text of a test file from the source package of the installed redis-py.

    The package is cached, because pip also downloads its build tools.
    """
    package = f"redis-{importlib.metadata.version('redis')}"
    cached = ROOT / f"build/{package}.tar.gz"
    if not cached.exists():
        # Another worker may be here too, and must not find a partial file.
        with tempfile.TemporaryDirectory(dir=cached.parent) as scratch:
            options = ["--no-deps", "--no-binary=redis", f"--dest={scratch}"]
            command = [sys.executable, "-m", "pip", "download", "-q", *options, package.replace("-", "==")]
            subprocess.run(command, check=True, capture_output=True, timeout=300)
            Path(scratch, cached.name).replace(cached)
    with tarfile.open(cached) as archive:
        file = archive.extractfile(f"{package}/tests/{name}")
        assert file is not None
        return file.read().decode()


@pytest.mark.slow
def test_the_tests_of_redis_py_pass_with_our_lock(any_server: Server, tmp_path: Path) -> None:
    source = fetch("test_asyncio/test_lock.py")
    ours = source.replace("from redis.asyncio.lock import Lock\n", "from aioredlock_c import Lock\n")
    assert ours != source
    (tmp_path / "test_lock.py").write_text(ours)
    (tmp_path / "conftest.py").write_text(CONFTEST.replace("PORT", str(any_server.port)))
    (tmp_path / "pytest.ini").write_text("[pytest]\nasyncio_mode = auto\n")
    skipped = [f"--deselect=test_lock.py::TestLock::{name}" for name in EXCLUDED]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *skipped, "test_lock.py"]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment(), capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stdout
