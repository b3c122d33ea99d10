"""Locks work under a debugger, and with Python's warnings about bytes."""

import json
import socket
import sys
from contextlib import ExitStack
from subprocess import PIPE, Popen

import pytest
from support.programs import STRICT, environment, run_clean
from support.servers import HOST, running_server
from support.waiting import eventually

EVERY_TYPE = """
import asyncio, sys
import redis.asyncio
from aioredlock_c import Lock, Relay
from contract.subjects import ALL

async def main(port, name):
    for decodes in False, True:
        options = {"port": port, "protocol": 2, "decode_responses": decodes}
        async with redis.asyncio.Redis(**options) as client:
            with redis.Redis(**options) as blocking:
                for subject in ALL:
                    if subject.threaded:
                        subject.call(subject.create(blocking, name), repr)
                    else:
                        await subject.acall(subject.create(client, name), lambda handle: asyncio.sleep(0))
            del client.response_callbacks["SET"]
            async with Lock(Relay(client.execute_command), name.encode()) as lock:
                assert await lock.owned() and await lock.locked() and await lock.fence()

asyncio.run(main(int(sys.argv[1]), "job"))
"""

AT_A_BREAKPOINT = """
import asyncio, sys
import debugpy, redis.asyncio
from aioredlock_c import Lock, sync

async def main(port):
    with sync.Lock(redis.Redis(port=port), "threads", lease=2):
        async with Lock(redis.asyncio.Redis(port=port), "tasks", lease=2):
            debugpy.breakpoint()
            print("resumed")

asyncio.run(main(int(sys.argv[1])))
"""


def test_bytes_warnings_as_errors(any_server):
    with running_server(any_server.kind) as server:
        run_clean(EVERY_TYPE, server.port, flags=("-bb", *STRICT))


class Editor:
    """The editor's side of the Debug Adapter Protocol."""

    def __init__(self, stream):
        self._stream, self._number = stream, 0

    def send(self, command, **arguments):
        self._number += 1
        body = json.dumps(
            {"seq": self._number, "type": "request", "command": command, "arguments": arguments}
        )
        self._stream.write(f"Content-Length: {len(body)}\r\n\r\n{body}".encode())
        self._stream.flush()

    def wait_for(self, event):
        while True:
            length = int(self._stream.readline().partition(b":")[2])
            message = json.loads(self._stream.read(length + 2))
            if message.get("event") == event:
                return message["body"]


@pytest.mark.slow
@pytest.mark.exact
@pytest.mark.wall_clock
def test_locks_are_renewed_at_a_breakpoint(any_server, tmp_path):
    (program := tmp_path / "program.py").write_text(AT_A_BREAKPOINT)
    with ExitStack() as stack:
        server = stack.enter_context(running_server(any_server.kind))
        listener = stack.enter_context(socket.create_server((HOST, 0)))
        listener.settimeout(60)
        debugpy = "-m", "debugpy", "--connect", f"{HOST}:{listener.getsockname()[1]}", "--wait-for-client"
        command = sys.executable, *debugpy, program, str(server.port)
        process = stack.enter_context(Popen(command, env=environment(), stdout=PIPE, text=True))
        stack.callback(process.kill)
        connection = stack.enter_context(listener.accept()[0])
        connection.settimeout(60)
        editor = Editor(stack.enter_context(connection.makefile("rwb")))
        editor.send("initialize", adapterID="test")
        editor.send("attach", justMyCode=False)
        editor.send("configurationDone")
        thread = editor.wait_for("stopped")["threadId"]

        admin = server.admin()
        admin.client_kill_filter(user="default", skipme=True)  # a new connection needs a further thread
        admin.set("two leases", "", px=4000)
        eventually(lambda: not admin.exists("two leases"))
        assert admin.exists("threads", "tasks") == 2
        editor.send("continue", threadId=thread)
        assert (process.communicate(timeout=60)[0], process.returncode) == ("resumed\n", 0)
