"""Passwords appear nowhere, though servers and proxies repeat what they do not understand; and new ones are sent."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import traceback
from collections.abc import Callable
from typing import Any

import pytest
import redis
import redis.asyncio
import redis.credentials
from conftest import Run
from hypothesis import assume, given
from hypothesis import strategies as st
from redis.auth.token import SimpleToken
from support.clients import close_client
from support.clusters import call
from support.scripted_server import ScriptedServer
from support.servers import Server
from support.waiting import aeventually, eventually

import aioredlock_c
from aioredlock_c import Lock, sync
from aioredlock_c.__main__ import main as command
from aioredlock_c._clients.redact import _ORDINARY, hide

USER, PASSWORD = "joe-of-sales", "s3cret-word\\'\""


def unknown(words: list[bytes], cut: int = 128) -> bytes:
    """What a server says that knows no command: it repeats the first bytes of each argument."""
    said = b" ".join(b"'%s'" % word[:cut] for word in words[1:])
    return b"-ERR unknown command '%s', with args beginning with: %s\r\n" % (words[0], said)


def cut_short(words: list[bytes]) -> bytes:
    return unknown(words, 9)


def in_capitals(words: list[bytes]) -> bytes:
    return unknown(words).upper()


def later(words: list[bytes], password: str = PASSWORD) -> bytes:
    """It accepts each login, and repeats it afterwards."""
    if words[0] == b"HELLO":
        return b"%1\r\n$5\r\nproto\r\n:3\r\n"
    if words[0] in (b"AUTH", b"CLIENT", b"PING", b"SELECT"):
        return b"+OK\r\n"
    return b"-ERR first you said %s, and now %s?\r\n" % (password.encode(), words[0])


def nonsense(words: list[bytes]) -> bytes:
    """The same, but it is no reply."""
    return later(words).removeprefix(b"-ERR ")


def refused(words: list[bytes]) -> bytes:
    return later(words).replace(b"-ERR", b"-NOAUTH")


async def acquire(server: ScriptedServer, **login: Any) -> None:
    client = redis.asyncio.Redis(port=server.port, **login)
    try:
        await Lock(client, "no1").acquire(blocking=False)
    finally:
        await close_client(client)


async def question(name: str, server: ScriptedServer, **login: Any) -> None:
    client = redis.asyncio.Redis(port=server.port, **login)
    try:
        await getattr(Lock(client, "no1"), name)()
    finally:
        await close_client(client)


async def synchronous(server: ScriptedServer, **login: Any) -> None:
    with redis.Redis(port=server.port, **login) as client:
        await asyncio.to_thread(sync.Lock(client, "no1").acquire, blocking=False)


WAYS: dict[str, Callable[..., Any]] = {
    "acquire": acquire,
    "locked": lambda *server, **login: question("locked", *server, **login),
    "owner": lambda *server, **login: question("owner", *server, **login),
    "synchronous": synchronous,
}


@pytest.mark.slow
@pytest.mark.parametrize("way", list(WAYS))
@pytest.mark.parametrize("said", [unknown, cut_short, in_capitals, later, nonsense, refused])
@pytest.mark.parametrize(
    "login",
    [
        {"username": USER, "password": PASSWORD, "protocol": 2},
        {
            "credential_provider": redis.credentials.UsernamePasswordCredentialProvider(USER, PASSWORD),
            "protocol": 3,
        },
    ],
)
def test_a_login_that_is_repeated_by_the_server(
    run: Run,
    caplog: pytest.LogCaptureFixture,
    login: dict[str, Any],
    said: Callable[[list[bytes]], bytes],
    way: str,
) -> None:
    async def main() -> None:
        with pytest.raises(redis.RedisError) as caught:
            await WAYS[way](server, **login)
        # As tools that report errors show them: with the local variables of each frame, and all that came before.
        error: BaseException | None = caught.value
        shown = caplog.text
        while error is not None:
            report = traceback.TracebackException.from_exception(error, capture_locals=True)
            # This test knows the password, and so does who called.
            shown += "".join(
                str(frame.locals) for frame in report.stack if "test_secrets" not in frame.filename
            )
            shown += str(error)
            error = error.__cause__ or error.__context__
        assert "***" in shown or said is nonsense
        assert PASSWORD[:9].lower() not in shown.lower()

    caplog.set_level(logging.DEBUG, "aioredlock_c")
    with ScriptedServer(lambda asked: said(asked.words)) as server:
        server.greetings = {}
        run(main)


@pytest.mark.parametrize("said", [unknown, in_capitals, later])
@pytest.mark.parametrize("what", ["who", "demo"])
def test_commands_show_no_password(
    capsys: pytest.CaptureFixture[str], said: Callable[[list[bytes]], bytes], what: str
) -> None:
    password = "s3cret-word"  # no URL can have the other one as it is
    with ScriptedServer(lambda asked: said(asked.words, *([password] if said is later else []))) as server:
        server.greetings = {}
        url = f"redis://{USER}:{password}@127.0.0.1:{server.port}"
        with contextlib.suppress(SystemExit):
            command(["who", "nightly", "--url", url] if what == "who" else ["demo", "--url", url])
    shown = "".join(capsys.readouterr())
    assert password not in shown.lower()


ORDINARY = ["a", "redis", "password", "command", "connection", "6379"]


@given(st.text(min_size=8), st.text(max_size=20), st.text(max_size=20))
def test_whatever_is_repeated_is_hidden(password: str, before: str, after: str) -> None:
    assume(not set(password) & set("*") and not password.isdigit() and password.casefold() not in _ORDINARY)
    for text in f"{before}{password}{after}", f"{before}{password}{after}".upper():
        assert password.casefold() not in hide(text, [password]).casefold()


@pytest.mark.parametrize("password", ORDINARY)
def test_a_password_that_is_an_ordinary_word_leaves_messages_readable(password: str) -> None:
    login = ["default", password]
    for text in (
        "ERR AUTH <password> called without any password configured for the default user.",
        "WRONGPASS invalid username-password pair or user is disabled.",
        "Error 111 connecting to localhost:6379. Connection refused.",
    ):
        assert hide(text, login) == text
    repeated = f"ERR unknown command 'AUTH', with args beginning with: 'default' '{password}'"
    assert hide(repeated, login) == "ERR unknown command 'AUTH', with args beginning with: ***"
    assert hide(f"ERR what is AUTH default {password} ?", login) == "ERR what is AUTH default ***"


# ---- credentials that expire ----


class Streaming(redis.credentials.StreamingCredentialProvider):
    """As redis-entraid has it: it knows one listener, that of its client."""

    def __init__(self) -> None:
        self.login = ("first", PASSWORD)
        self._told: Any = None

    def get_credentials(self) -> tuple[str, str]:
        return self.login

    def on_next(self, callback: Any) -> None:
        self._told = callback

    def on_error(self, callback: Any) -> None:
        pass

    def is_streaming(self) -> bool:
        return True

    def renew(self) -> Any:
        """The client's listener is told; what it returns is a coroutine where the client is asynchronous."""
        self.login = ("second", PASSWORD)
        return self._told(SimpleToken(PASSWORD, -1, 0, {"oid": "second"}))


def two_users(server: Server) -> None:
    """ "first" and "second", with the same password."""
    for name in "first", "second":
        call(server, "ACL SETUSER", name, "on", f">{PASSWORD}", "~*", "&*", "+@all")


def users(*servers: Server) -> dict[str, str]:
    """Of the connections that are subscribed, which are those of locks: the user by port and number."""
    clients = [(server.port, each) for server in servers for each in server.admin().client_list()]
    return {
        f"{port}-{each['id']}": each["user"]
        for port, each in clients
        if each["sub"] + each.get("ssub", "0") != "00"
    }


@pytest.mark.portable
@pytest.mark.wall_clock
def test_waiters_keep_their_places_when_a_token_is_renewed(run: Run, any_server: Server, key: str) -> None:
    async def enter(client: Any, name: str, often: int = 1) -> None:
        for _ in range(often):
            async with Lock(client, name) as lock:
                assert lock.is_locked()

    async def main() -> None:
        provider = Streaming()
        client = redis.asyncio.Redis(port=any_server.port, credential_provider=provider)
        other = redis.asyncio.Redis(port=any_server.port)
        async with Lock(other, key):
            waiting = asyncio.create_task(enter(client, key))
            await aeventually(lambda: aioredlock_c.stats(client)["queued_now"] == 1)
            busy = [asyncio.create_task(enter(client, f"{key}-{i}", 20)) for i in range(50)]
            (number,) = [number for number, user in users(any_server).items() if user == "first"]
            await provider.renew()
            await aeventually(lambda: users(any_server)[number] == "second")
            await asyncio.gather(*busy)
        await asyncio.wait_for(waiting, 2)
        counts = aioredlock_c.stats(client)
        assert (counts["granted"], counts["reconnects"]) == (1, 0)
        for each in client, other:
            await aioredlock_c.aclose(each)
            await close_client(each)

    two_users(any_server)
    run(main)


def test_a_synchronous_clients_token_is_renewed(any_server: Server, key: str) -> None:
    two_users(any_server)
    provider = Streaming()
    with (
        redis.Redis(port=any_server.port, credential_provider=provider) as client,
        sync.Lock(client, key) as lock,
    ):
        (number,) = [number for number, user in users(any_server).items() if user == "first"]
        provider.renew()
        eventually(lambda: users(any_server)[number] == "second")
        assert lock.is_locked()
