"""redis-py's own tests of its asyncio lock, with our Lock. They are fetched when they run first."""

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

# Cases that cannot hold, and why.
NO_EXPIRY = "wants a key without an expiry: ours ends after a crash"
CLOCK = "replaces the clock of redis-py's module"
RENEWED = "wants extend() to fail without a timeout: such a lock is renewed, so there is nothing to do"
CANNOT = {
    "test_lock": NO_EXPIRY,
    "test_default_token_is_random_uuid4": "ours are random uuids of version 8: their holder serves the queue",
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
    """The text of a file with their tests, from the source package of the redis-py that is installed. It is kept: pip
    downloads the tools of its build, too."""
    package = f"redis-{importlib.metadata.version('redis')}"
    kept = ROOT / f"build/{package}.tar.gz"
    if not kept.exists():
        # Another worker may be here too, and must not find a partial file.
        with tempfile.TemporaryDirectory(dir=kept.parent) as scratch:
            options = ["--no-deps", "--no-binary=redis", f"--dest={scratch}"]
            command = [sys.executable, "-m", "pip", "download", "-q", *options, package.replace("-", "==")]
            subprocess.run(command, check=True, capture_output=True, timeout=300)
            Path(scratch, kept.name).replace(kept)
    with tarfile.open(kept) as archive:
        file = archive.extractfile(f"{package}/tests/{name}")
        assert file is not None
        return file.read().decode()


@pytest.mark.slow
def test_they_pass_with_our_lock(any_server: Server, tmp_path: Path) -> None:
    source = fetch("test_asyncio/test_lock.py")
    ours = source.replace("from redis.asyncio.lock import Lock\n", "from aioredlock_c import Lock\n")
    assert ours != source
    (tmp_path / "test_lock.py").write_text(ours)
    (tmp_path / "conftest.py").write_text(CONFTEST.replace("PORT", str(any_server.port)))
    (tmp_path / "pytest.ini").write_text("[pytest]\nasyncio_mode = auto\n")
    skipped = [f"--deselect=test_lock.py::TestLock::{name}" for name in CANNOT]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *skipped, "test_lock.py"]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment(), capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stdout
