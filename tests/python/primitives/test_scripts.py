"""The Lua scripts: their digests, the keys that they use, and the permissions that they need."""

from __future__ import annotations

import asyncio
import re
from typing import Any

import pytest
import redis.asyncio
from conftest import Run
from support.clients import Client, on_server
from support.pages import acl_commands
from support.servers import Server, running_server
from support.waiting import aeventually

from aioredlock_c import Redisson, _core, stats


def test_the_digests_match_those_of_the_server(server: Server) -> None:
    for text, digest in _core._scripts().values():
        assert server.admin().script_load(text) == digest


def test_keys_and_values_are_arguments() -> None:
    """The scripts must be constant, or each lock would add one to the server's script cache."""
    for text, _ in _core._scripts().values():
        assert "redisson" not in text
        for call in re.findall(r"redis\.p?call\(([^)]*)\)", text):
            command, *arguments = (word.strip() for word in call.split(","))
            if not re.search("PUB|INFO|TIME|CLUSTER", command):
                assert arguments[0] in (
                    "KEYS[1]",
                    "term_key",
                    "K",
                    "Q",
                    "Q .. ':' .. me",
                    "Q .. ':' .. value",
                ), call


def test_the_documented_permissions_suffice(run: Run, server: Server, key: str) -> None:
    """Run the ACL commands of the manual, as they are printed there."""
    admin: Any = server.admin()
    for command in acl_commands(cluster=False):
        admin.execute_command(*command.replace("nightly", on_server(key)).split())

    async def main() -> None:
        credentials: Any = {"username": "locks", "password": "password"}
        clients = [redis.asyncio.Redis(host=server.host, port=server.port, **credentials) for _ in range(2)]
        first, second = (Redisson(client, key) for client in clients)
        async with first:
            waiting = asyncio.create_task(second.acquire(blocking_timeout=10))
            await aeventually(lambda: stats(clients[1])["queued_now"] == 1)
            assert await second.locked()
            assert await second.owner() == first.uuid()
        assert await waiting
        await second.extend(20)
        await second.release()
        for client in clients:
            await client.aclose()

    run(main)
    admin.acl_deluser("locks")


def test_a_user_without_permission_for_scripts_gets_an_error_and_no_lock(
    run: Run, server: Server, key: str
) -> None:
    allowed = "+set +get +del +pexpire +pttl +hello +ping +select".split()
    server.admin().acl_setuser("noscripts", enabled=True, nopass=True, keys=["redisson:*"], commands=allowed)

    async def main() -> None:
        client = redis.asyncio.Redis(host=server.host, port=server.port, username="noscripts", password="x")
        with pytest.raises(redis.exceptions.RedisError, match=f"{key}.*eval"):
            await Redisson(client, key=key).acquire()
        await client.aclose()

    run(main)
    assert server.admin().get(on_server(key)) is None
    server.admin().acl_deluser("noscripts")


def test_a_server_that_runs_no_scripts_grants_no_lock(run: Run, server_kind: str, key: str) -> None:
    """Such a lock could be neither renewed nor released."""

    async def main(client: Client) -> None:
        with pytest.raises(redis.exceptions.ResponseError, match="(?i)unknown command .eval"):
            await Redisson(client, key=key).acquire()
        assert not await client.exists(on_server(key))

    with running_server(server_kind, "--rename-command", "EVAL", "") as server:
        run(main, server)
