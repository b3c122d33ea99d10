"""No error or log shows a password, even if the server echoes it. Rotated credentials reach the lock connection."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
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
from aioredlock_c._clients.errors import chain, is_permanent, is_timeout
from aioredlock_c._clients.redact import _ORDINARY, hidden, hide

USER, PASSWORD = "joe-of-sales", "s3cret-word\\'\""


def unknown(words: list[bytes], cut: int = 128) -> bytes:
    """Return the reply to an unknown command, which echoes the first bytes of each argument."""
    said = b" ".join(b"'%s'" % word[:cut] for word in words[1:])
    return b"-ERR unknown command '%s', with args beginning with: %s\r\n" % (words[0], said)


def cut_short(words: list[bytes]) -> bytes:
    return unknown(words, 9)


def in_capitals(words: list[bytes]) -> bytes:
    return unknown(words).upper()


def echoed_later(words: list[bytes], password: str = PASSWORD) -> bytes:
    """Accept the credentials, and echo the password in the reply to a later command."""
    if words[0] == b"HELLO":
        return b"%1\r\n$5\r\nproto\r\n:3\r\n"
    if words[0] in (b"AUTH", b"CLIENT", b"PING", b"SELECT"):
        return b"+OK\r\n"
    return b"-ERR first you said %s, and now %s?\r\n" % (password.encode(), words[0])


def echoed_as_garbage(words: list[bytes]) -> bytes:
    """Like `echoed_later`, but the reply is not valid RESP."""
    return echoed_later(words).removeprefix(b"-ERR ")


def echoed_as_noauth(words: list[bytes]) -> bytes:
    return echoed_later(words).replace(b"-ERR", b"-NOAUTH")


async def acquire(server: ScriptedServer, **login: Any) -> None:
    client = redis.asyncio.Redis(port=server.port, **login)
    try:
        await Lock(client, "no1").acquire(blocking=False)
    finally:
        await close_client(client)


async def query(name: str, server: ScriptedServer, **login: Any) -> None:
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
    "locked": lambda *server, **login: query("locked", *server, **login),
    "owner": lambda *server, **login: query("owner", *server, **login),
    "synchronous": synchronous,
}


@pytest.mark.slow
@pytest.mark.parametrize("way", list(WAYS))
@pytest.mark.parametrize(
    "said", [unknown, cut_short, in_capitals, echoed_later, echoed_as_garbage, echoed_as_noauth]
)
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
def test_credentials_that_the_server_echoes_are_redacted(
    run: Run,
    caplog: pytest.LogCaptureFixture,
    login: dict[str, Any],
    said: Callable[[list[bytes]], bytes],
    way: str,
) -> None:
    async def main() -> None:
        with pytest.raises(redis.RedisError) as caught:
            await WAYS[way](server, **login)
        # Error trackers show the local variables of each frame, and all chained exceptions.
        error: BaseException | None = caught.value
        shown = caplog.text
        while error is not None:
            report = traceback.TracebackException.from_exception(error, capture_locals=True)
            # The frames of this file have the password, as those of an application would.
            shown += "".join(
                str(frame.locals) for frame in report.stack if "test_secrets" not in frame.filename
            )
            shown += str(error)
            error = error.__cause__ or error.__context__
        assert "***" in shown or said is echoed_as_garbage
        assert PASSWORD[:9].lower() not in shown.lower()

    caplog.set_level(logging.DEBUG, "aioredlock_c")
    with ScriptedServer(lambda asked: said(asked.words)) as server:
        server.greetings = {}
        run(main)


@pytest.mark.parametrize("said", [unknown, in_capitals, echoed_later])
@pytest.mark.parametrize("what", ["who", "demo"])
def test_commands_show_no_password(
    capsys: pytest.CaptureFixture[str], said: Callable[[list[bytes]], bytes], what: str
) -> None:
    password = "s3cret-word"  # PASSWORD would need escaping in a URL
    with ScriptedServer(
        lambda asked: said(asked.words, *([password] if said is echoed_later else []))
    ) as server:
        server.greetings = {}
        url = f"redis://{USER}:{password}@127.0.0.1:{server.port}"
        with contextlib.suppress(SystemExit):
            command(["who", "nightly", "--url", url] if what == "who" else ["demo", "--url", url])
    shown = "".join(capsys.readouterr())
    assert password not in shown.lower()


ORDINARY = ["a", "redis", "password", "command", "connection", "6379"]


@given(st.text(min_size=8), st.text(max_size=20), st.text(max_size=20))
def test_any_echoed_password_is_redacted(password: str, before: str, after: str) -> None:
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


@pytest.mark.parametrize(
    ("password", "text", "expected"),
    [
        ("webshop-example", "MOVED 1 webshop-redis-0:6379", "MOVED 1 webshop-redis-0:6379"),
        ("webshop-example", "1 webshop-redis-0:6379", "1 webshop-redis-0:6379"),
        ("webshop-example", "MOVED 1 a:1 webshop-example", "MOVED 1 a:1 ***"),
        ("webshop-example", "ERR webshop-example or webshop-exa? no", "ERR *** or *** no"),
        ("webshop\nexample", "ERR webshop\nexample", "ERR ***"),
        ("webshop-example\nof words", "ERR webshop-example of words", "ERR ***"),
        ("webshop-example", "User webshop-app may not run 'eval'", "User *** may not run 'eval'"),
        ("tryagain-later", "TRYAGAIN Multiple keys", "TRYAGAIN Multiple keys"),
    ],
)
def test_only_the_password_is_redacted(password, text, expected):
    assert hide(text, [password]) == expected


@pytest.mark.parametrize(
    ("cause", "is_of_kind"),
    [
        (socket.gaierror(socket.EAI_AGAIN, "Temporary failure"), is_timeout),
        (socket.gaierror(socket.EAI_NONAME, "Unknown"), lambda error: is_permanent(error, False)),
        (
            ssl.SSLCertVerificationError("not valid for webshop-redis"),
            lambda error: is_permanent(error, False),
        ),
    ],
)
def test_an_error_keeps_its_kind_if_the_host_name_begins_like_the_password(cause, is_of_kind):
    error = redis.ConnectionError("Error connecting to webshop-redis:6379.")
    error.__cause__ = cause
    copy = hidden(error, ["webshop-example"])
    assert is_of_kind(copy) and "webshop" not in repr(list(chain(copy)))


# ---- credentials that expire ----


class Streaming(redis.credentials.StreamingCredentialProvider):
    """Like the provider of redis-entraid, it has only one listener: that of its client."""

    def __init__(self) -> None:
        self.login = ("first", PASSWORD)
        self._listener: Any = None

    def get_credentials(self) -> tuple[str, str]:
        return self.login

    def on_next(self, callback: Any) -> None:
        self._listener = callback

    def on_error(self, callback: Any) -> None:
        pass

    def is_streaming(self) -> bool:
        return True

    def renew(self) -> Any:
        """Notify the client's listener of new credentials. For an asyncio client, the result is a coroutine."""
        self.login = ("second", PASSWORD)
        return self._listener(SimpleToken(PASSWORD, -1, 0, {"oid": "second"}))


def two_users(server: Server) -> None:
    """Create the users "first" and "second", with the same password."""
    for name in "first", "second":
        call(server, "ACL SETUSER", name, "on", f">{PASSWORD}", "~*", "&*", "+@all")


def users(*servers: Server) -> dict[str, str]:
    """Return the user of each lock connection, by port and client ID. Only lock connections are subscribed."""
    clients = [(server.port, each) for server in servers for each in server.admin().client_list()]
    return {
        f"{port}-{each['id']}": each["user"]
        for port, each in clients
        if each["sub"] + each.get("ssub", "0") != "00"
    }


@pytest.mark.portable
@pytest.mark.wall_clock
def test_waiters_keep_their_places_when_credentials_are_rotated(
    run: Run, any_server: Server, key: str
) -> None:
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


def test_a_synchronous_clients_credentials_are_rotated(any_server: Server, key: str) -> None:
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
