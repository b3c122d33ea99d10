"""Run a `Worker` in a process of its own, and call its methods from the controller."""

from __future__ import annotations

import asyncio
import faulthandler
import gc
import logging
import multiprocessing
import os
import socket
import sys
import threading
import traceback
from concurrent.futures import Future
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path

import redis

import aioredlock_c
from chaos.recovery.clients import Profile
from chaos.recovery.names import Names
from chaos.recovery.worker import Worker, in_thread

# Importing everything again in each process would take more CPU time than the rest of a round.
_processes = multiprocessing.get_context("forkserver")
_processes.set_forkserver_preload([__name__])


class ClientError(Exception):
    """A client does not work as it should."""


def _describe_packages() -> str:
    return f"{aioredlock_c.__path__[0]}, redis-py {redis.__version__}"


def select_packages(path: str) -> str:
    """Make all workers prefer the packages on a PYTHONPATH, and describe what they import. Call this first."""
    sys.path[:0] = [str(Path(folder).resolve(strict=True)) for folder in path.split(os.pathsep) if folder]
    os.environ["PYTHONPATH"] = os.pathsep.join(sys.path)
    os.chdir(Path(__file__).parents[2])  # in the clone's root, its own package would take precedence
    with _processes.Pool(1) as pool:
        return pool.apply(_describe_packages)


async def _serve(pipe: Connection, worker: Worker) -> None:
    async def execute(number: int, method: str, arguments: tuple) -> None:
        try:
            pipe.send((number, await getattr(worker, method)(*arguments)))
        except Exception:
            pipe.send((number, ClientError(f"unexpected error in {method}():\n{traceback.format_exc()}")))

    def receive() -> None:
        try:
            tasks.append(asyncio.create_task(execute(*pipe.recv())))
        except (EOFError, OSError):  # the controller has exited
            os._exit(0)

    async def getaddrinfo(*arguments, **hints) -> list[tuple]:
        return await in_thread(lambda: socket.getaddrinfo(*arguments, **hints))

    tasks, loop = [], asyncio.get_running_loop()
    loop.getaddrinfo = getaddrinfo  # the threads of the loop's own pool would count as the package's
    loop.add_reader(pipe, receive)
    await asyncio.Event().wait()


def _main(pipe: Connection, profile: Profile, tags: list[str], seed: str, folder: Path, names: Names) -> None:
    gc.freeze()  # collections then skip the imported modules
    with (folder / f"{profile}.log").open("w") as log:
        os.dup2(log.fileno(), 2)
    faulthandler.enable()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    names.install()
    asyncio.run(_serve(pipe, Worker(profile, tags, seed, folder)))


class Client:
    """The controller's end of a worker."""

    def __init__(self, profile: Profile, tags: list[str], seed: str, folder: Path, names: Names) -> None:
        self.profile = profile
        self._calls: list[Future] = []
        self._sending = threading.Lock()
        self._pipe, other_end = _processes.Pipe()
        self._process = _processes.Process(
            target=_main, args=(other_end, profile, tags, seed, folder, names), daemon=True
        )
        with other_end:
            self._process.start()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def call(self, method: str, *arguments: object) -> Future:
        """Start a method of the worker. If the process has died, the future never completes."""
        with self._sending, suppress(OSError):
            self._calls.append(future := Future())
            self._pipe.send((len(self._calls) - 1, method, arguments))
        return future

    @property
    def exit_code(self) -> int | None:
        return self._process.exitcode

    def close(self) -> None:
        self._process.kill()
        self._reader.join()
        self._pipe.close()

    def _read(self) -> None:
        with suppress(EOFError, OSError):
            while True:
                number, result = self._pipe.recv()
                if isinstance(result, ClientError):
                    self._calls[number].set_exception(result)
                else:
                    self._calls[number].set_result(result)
