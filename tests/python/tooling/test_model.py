"""The simulator's model of the server replies as each real server does."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from support.servers import Server, running_server

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture(scope="session")
def model(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the program that compares the replies. Each pytest worker builds it in its own folder."""
    if not (ROOT / "build" / "hiredis.mk").exists():
        pytest.skip("build/hiredis.mk is missing; `make test-deps` writes it")
    out = tmp_path_factory.mktemp("model")
    make = ["make", "--no-print-directory", "-f", "tests/sim/Makefile", "model", f"OUT={out}"]
    done = subprocess.run(make, cwd=ROOT, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    return out / "model"


@pytest.mark.slow
def test_ten_thousand_steps_are_answered_alike(server: Server, model: Path) -> None:
    command = [str(model), server.host, str(server.port), "10000"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("scenario", ["failover", "timeouts"])
def test_wait_and_term_are_answered_alike(server_kind: str, model: Path, scenario: str) -> None:
    options = ("--repl-diskless-sync", "no", "--hz", "100")  # prompt synchronization and WAIT timeouts
    with running_server(server_kind, *options) as first, running_server(server_kind, *options) as second:
        numbers = (first.port, first.process.pid, second.port, second.process.pid)
        command = [str(model), f"--{scenario}", first.host, *map(str, numbers)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
