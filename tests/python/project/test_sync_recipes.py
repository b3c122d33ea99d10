"""The programs of docs/recipes for Celery and Django, run as their readers run them, on a real server."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from support.exclusion import assert_exclusive
from support.programs import environment
from support.servers import Server, found_binaries, running_server
from support.waiting import eventually

RECIPES = Path(__file__).resolve().parents[3] / "docs/recipes"


@pytest.fixture
def server() -> Iterator[Server]:
    """One of its own: the recipes' keys have plain names."""
    with running_server(next(iter(found_binaries()))) as server:
        yield server


@pytest.mark.wall_clock
def test_a_celery_task(server: Server, tmp_path: Path) -> None:
    """Once at a time; after a soft time limit the lock is free. After a hard one, or if its process is killed, the lock
    is free with the end of its lease."""
    celery = pytest.importorskip("celery")
    log, paths = tmp_path / "log", f"{RECIPES}{os.pathsep}{environment()['PYTHONPATH']}"
    command = [sys.executable, "-m", "celery", "-A", "celery_task", "worker", "-c", "3", "-l", "INFO"]
    with log.open("w") as output:
        worker = subprocess.Popen(
            command,
            env=environment(REDIS_URL=server.url, PYTHONPATH=paths),
            cwd=tmp_path,
            stdout=output,
            stderr=subprocess.STDOUT,
        )
    try:
        client = celery.Celery(broker=server.url)
        for _ in range(3):
            client.send_task("celery_task.import_orders", ["one"])
        eventually(lambda: log.read_text().count("one page 4") == 3, 40)
        pages = [line.split("page ")[1][0] for line in log.read_text().splitlines() if "one page" in line]
        assert_exclusive("".join(pages) == "01234" * 3)
        client.send_task("celery_task.import_orders", ["two"], soft_time_limit=0.2)
        eventually(lambda: "SoftTimeLimitExceeded" in log.read_text(), 20)
        eventually(lambda: not server.admin().exists("import-two"), 2)
        client.send_task("celery_task.import_orders", ["three"], soft_time_limit=0.3, time_limit=0.5)
        eventually(lambda: "three page 0" in log.read_text(), 20)
        pool = psutil.Process(worker.pid).children()
        for process in pool:
            process.suspend()  # it hangs: the soft limit does not reach it
        eventually(lambda: "Hard time limit (0.5s) exceeded" in log.read_text(), 20)
        assert server.admin().pexpire("import-three", 100)  # of 10 s; nobody renews it
        eventually(lambda: not server.admin().exists("import-three"), 1)
        for process in pool:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.resume()
        client.send_task("celery_task.import_orders", ["four"])
        eventually(lambda: "four page 0" in log.read_text(), 20)
        for process in psutil.Process(worker.pid).children():
            process.kill()
        assert server.admin().pexpire("import-four", 100)
        eventually(lambda: "four page 4" in log.read_text(), 20)  # Celery has delivered it again
    finally:
        worker.send_signal(signal.SIGTERM)
        worker.wait(30)


@pytest.fixture
def django(server: Server, tmp_path: Path) -> dict[str, str]:
    """The environment of a small project with both recipes."""
    pytest.importorskip("django")
    commands = tmp_path / "shop/management/commands"
    commands.mkdir(parents=True)
    for folder in commands, commands.parent, commands.parent.parent:
        (folder / "__init__.py").touch()
    shutil.copy(RECIPES / "django_command.py", commands / "invoices.py")
    shutil.copy(RECIPES / "django_view.py", tmp_path / "shop/views.py")
    (tmp_path / "settings.py").write_text(
        "INSTALLED_APPS = ['shop']\nROOT_URLCONF = 'urls'\nSECRET_KEY = 'x'\nALLOWED_HOSTS = ['*']\nUSE_TZ = True\n"
    )
    (tmp_path / "urls.py").write_text(
        "from django.urls import path\nfrom shop.views import report\nurlpatterns = [path('report', report)]\n"
    )
    paths = f"{tmp_path}{os.pathsep}{environment()['PYTHONPATH']}"
    return environment(REDIS_URL=server.url, PYTHONPATH=paths, DJANGO_SETTINGS_MODULE="settings")


@pytest.mark.mutual_exclusion
def test_a_django_command(django: dict[str, str]) -> None:
    command = [sys.executable, "-m", "django", "invoices"]
    machines = [subprocess.Popen(command, env=django, stdout=subprocess.PIPE, text=True) for _ in range(3)]
    said = [machine.communicate(timeout=90)[0] for machine in machines]
    assert sorted(said) == ["", "", "sent to Ada\nsent to Grace\n"]
    assert [machine.returncode for machine in machines] == [0, 0, 0]


VIEWS = """
import threading, django
django.setup()
from django.test import Client
codes = []
threads = [threading.Thread(target=lambda: codes.append(Client().get("/report").status_code)) for _ in range(4)]
for thread in threads: thread.start()
for thread in threads: thread.join()
print(sorted(codes), Client().get("/report").json())
"""


def test_a_django_view(django: dict[str, str]) -> None:
    done = subprocess.run(
        [sys.executable, "-c", VIEWS], env=django, capture_output=True, text=True, timeout=90
    )
    assert done.stdout == "[200, 409, 409, 409] {'report': 'done'}\n", done.stderr
