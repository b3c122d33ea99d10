"""A real FastAPI application under uvicorn, with clients that contend and disconnect."""

import asyncio
import itertools
import socket
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from support.exclusion import assert_exclusive
from support.programs import environment
from support.servers import HOST
from support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.mutual_exclusion]

ENDLESS = 1_000_000  # chunks


@pytest.fixture
def url(any_server, key):
    with socket.create_server((HOST, 0)) as listener:
        arguments = Path(__file__).with_name("fastapi_app.py"), any_server.port, key, listener.fileno()
        command = [sys.executable, *map(str, arguments)]
        with subprocess.Popen(command, env=environment(), pass_fds=[listener.fileno()]) as app:
            yield f"http://{HOST}:{listener.getsockname()[1]}"
            app.kill()


async def complete(client, path):
    response = await client.get(path, params={"count": 3})
    assert response.status_code == 200 and response.text.count("chunk") == 3


async def disconnect_in_the_stream(client, path):
    async with client.stream("GET", path, params={"count": ENDLESS}) as response:
        assert "chunk" in await anext(response.aiter_text())


async def disconnect_at_once(client, path):
    _, writer = await asyncio.open_connection(HOST, client.base_url.port)
    writer.write(f"GET {path}?count=3 HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
    writer.close()
    await writer.wait_closed()


async def collect(client):
    """After a disconnect, Starlette leaves the generator of a response to the garbage collector."""
    while True:
        await client.get("/collect")


@pytest.mark.parametrize(("kind", "limit"), [("lock", 1), ("shared", 1), ("semaphore", 2)])
def test_dependencies_and_streams(any_server, key, url, kind, limit):
    async def main():
        async with httpx.AsyncClient(base_url=url, timeout=60, trust_env=False) as client:
            for route, form in itertools.product(("def", "async", "stream", "generator"), ("def", "async")):
                print(path := f"/{kind}/{form}/{route}")
                visitors = [complete, complete, disconnect_at_once]
                if route in ("stream", "generator"):
                    visitors.append(disconnect_in_the_stream)
                collector = asyncio.create_task(collect(client) if route == "generator" else asyncio.sleep(0))
                await asyncio.gather(*(visit(client, path) for visit in visitors * 4))
                await complete(client, path)
                collector.cancel()

    def report():
        httpx.get(f"{url}/collect", timeout=60, trust_env=False)
        return httpx.get(f"{url}/report", timeout=60, trust_env=False).json()

    try:
        asyncio.run(main())
    except httpx.RemoteProtocolError:  # the application has raised in the middle of a stream
        pytest.fail("\n".join(report()["problems"]))
    eventually(lambda: not report()["inside"] and not any_server.admin().exists(key, f"{key}:permit-1"), 60)
    assert_exclusive(report()["most"][kind] <= limit)
    assert report() == {"most": {kind: limit}, "inside": 0, "problems": []}
