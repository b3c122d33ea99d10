"""Who holds a lock: `owner()`, `label_locks()` and `python -m aioredlock_c who`."""

from __future__ import annotations

import asyncio
import os
import socket

import pytest
import redis.asyncio
from conftest import Run
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from support.clients import Client, close_client
from support.scripted_server import CLOSE, Asked, ScriptedServer
from support.servers import Server, free_port

from aioredlock_c import Lock, Redisson, Relay, label_locks, owner
from aioredlock_c.__main__ import main as command


@pytest.mark.parametrize("kind", [Lock, Redisson])
@pytest.mark.parametrize("label", [None, "billing"])
def test_owner_and_who_name_the_holder(
    run: Run,
    any_server: Server,
    key: str,
    kind: type[Lock | Redisson],
    label: str | None,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def who() -> tuple[int, str]:
        status = command(["who", key, "--url", any_server.url])
        return status, capsys.readouterr().out.strip()  # as a script reads it

    async def main(redis: Client) -> None:
        lock = kind(redis, key)
        assert await lock.owner() is None
        assert await asyncio.to_thread(who) == (1, "nobody")
        async with lock:
            process = f"{socket.gethostname()}:{os.getpid()}"
            assert await kind(redis, key).owner() == (f"{process}:{label}" if label else lock.uuid())
            assert await asyncio.to_thread(who) == (0, f"{process}:{label}" if label else process)

    monkeypatch.setattr(owner, "_label", None)
    if label is not None:
        label_locks(label)
    run(main, any_server)


@pytest.mark.parametrize("fault", [None, CLOSE])
@pytest.mark.wall_clock
def test_a_query_on_a_dead_connection_is_retried(run: Run, fault: object) -> None:
    """The client has no retries of its own. With `fault` None, the server does not reply."""

    def answer(asked: Asked) -> object:
        if len(server.of(asked.verb)) % 2:
            return fault
        return b":-2\r\n" if asked.verb == "PTTL" else b"$-1\r\n"

    async def main() -> None:
        once = Retry(NoBackoff(), 0)
        client = redis.asyncio.Redis(port=server.port, protocol=2, socket_timeout=0.1, retry=once)
        lock = Lock(client, "no1")
        assert (await lock.locked(), await lock.owner(), await lock.owned()) == (False, None, False)
        await close_client(client)

    with ScriptedServer(answer) as server:
        run(main)


def test_the_retry_after_a_timeout_has_a_short_timeout(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    sent = []

    async def execute(*words: object) -> int:
        sent.append(words)
        if len(sent) == 1:
            raise redis.exceptions.TimeoutError("of the client")
        silence: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        return await silence

    async def main() -> None:
        with pytest.raises(redis.exceptions.TimeoutError, match="did not answer in time.*socket_timeout"):
            await Lock(Relay(execute), "no1").locked()
        assert len(sent) == 2

    monkeypatch.setattr("aioredlock_c._queries.request.RETRY_TIMEOUT", 0.01)
    run(main)


def test_a_client_task_survives_passing_its_exception_to_a_query(run: Run) -> None:
    async def main() -> None:
        queries_sent: asyncio.Queue[asyncio.Future[int]] = asyncio.Queue()

        async def read() -> None:
            while True:
                reply = await queries_sent.get()
                try:
                    raise ConnectionError("cut")
                except ConnectionError as error:
                    reply.set_exception(error)

        async def execute(*words: object) -> int:
            reply: asyncio.Future[int] = asyncio.get_running_loop().create_future()
            queries_sent.put_nowait(reply)
            return await reply

        reading = asyncio.create_task(read())
        for _ in range(2):
            with pytest.raises(ConnectionError, match="cut"):
                await asyncio.wait_for(Lock(Relay(execute), "no1").locked(), 10)
        reading.cancel()

    run(main)


@pytest.mark.parametrize("label", ["", "two words", "line\n", "x" * 200])
def test_an_invalid_label_is_refused(label: str) -> None:
    with pytest.raises(ValueError, match="label"):
        label_locks(label)


@pytest.mark.parametrize("label", [3, 0, None, b"billing", ["billing"]], ids=repr)
def test_a_label_that_is_not_text_is_refused(label):
    with pytest.raises(TypeError, match=f"label must be a str, not {type(label).__name__}"):
        label_locks(label)


def test_a_missing_label_is_a_value_error_too():
    with pytest.raises(ValueError, match="label"):
        label_locks(None)


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("redis://:sesame@127.0.0.1:{port}", "redis://127.0.0.1:{port}: ConnectionError"),
        ("localhost:{port}", "--url: "),
    ],
)
def test_a_bad_url_gives_one_line_without_the_password(url: str, expected: str, capsys) -> None:
    port = free_port()
    with pytest.raises(SystemExit) as ended:
        command(["who", "nightly", "--url", url.format(port=port)])
    assert ended.value.code == 2
    text = capsys.readouterr().err
    assert text.startswith(expected.format(port=port))
    assert len(text.splitlines()) == 1
    assert "sesame" not in text
