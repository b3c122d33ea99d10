"""The command line never deletes or reveals application data, and never reports an error as a free lock."""

from __future__ import annotations

import asyncio
import json
import pty
import shlex
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest
import redis
from conftest import Run
from support import fixtures
from support.clients import Client, client_of
from support.clusters import Cluster, call
from support.scripted_server import CLOSE, ScriptedServer
from support.servers import HOST, Server, running_server, start_server
from support.twemproxy import needs_twemproxy, running_twemproxy
from support.waiting import aeventually

from aioredlock_c import Lock, __version__, holders, stats, sync
from aioredlock_c.__main__ import main
from aioredlock_c._admin.entries import lease_summary
from aioredlock_c._cli.parser import parse

TTL = 600


class Result(NamedTuple):
    status: object
    out: str
    err: str

    @property
    def keys(self) -> list[str]:
        return sorted(line.split("  ")[0] for line in self.out.splitlines())


Cli = Callable[..., Result]


def token(version: int = 8, age: int = 0) -> str:
    """A token as this package writes it, requested `age` seconds ago."""
    stamp = (int(time.time()) - age) // 16 % (1 << 24)
    return str(uuid.UUID(f"abcdef{stamp:06x}{version}{uuid.uuid4().hex[13:]}"))


def plain_uuid(version: int = 4) -> str:
    """A UUID whose digits cannot be mistaken for a recent timestamp."""
    return token(version, age=10**7)


def user_url(server: Server, rules: str) -> str:
    call(server, "ACL SETUSER", "operator", "reset", "on", ">sesame-42", "resetchannels", *rules.split())
    return f"redis://operator:sesame-42@{HOST}:{server.port}"


@pytest.fixture(scope="module")
def private(server_kind: str) -> Iterator[Server]:
    with running_server(server_kind) as server:
        yield server


@pytest.fixture
def db(private: Server) -> Any:
    private.admin().flushall()
    return private.admin()


@pytest.fixture
def invoke(capsys: pytest.CaptureFixture[str]) -> Cli:
    def run(*arguments: str) -> Result:
        try:
            return Result(main(list(arguments)), *capsys.readouterr())
        except SystemExit as error:
            return Result(error.code, *capsys.readouterr())

    return run


@pytest.fixture
def cli(private: Server, db: Any, invoke: Cli) -> Cli:
    return lambda command, *rest, url=private.url: invoke(command, "--url", url, *rest)


def assert_error(result: Result, text: str) -> None:
    assert (result.status, result.out) == (2, "")
    assert text in result.err and len(result.err.splitlines()) == 1


# ---- release ----


@pytest.mark.parametrize("name", ["job", b"job"])
def test_the_record_of_at_least_is_not_described_as_a_holder(cli: Cli, db: Any, name: str | bytes) -> None:
    job = sync.locked(db, lambda: name, skip=True, default="skipped", at_least=TTL)(lambda: "ran")
    assert (job(), job()) == ("ran", "skipped")
    for result in cli("who"), cli("who", "job:arl-at-least"), cli("release", "job:arl-at-least", "--dry-run"):
        text = result.out + result.err
        assert result.status == 0 and "last start" in text
        assert "renewed" not in text and "held by" not in text
    assert job() == "skipped"
    result = cli("release", "job:arl-at-least", "--force")
    assert result.status == 0 and "start again" in result.out and "two holders" not in result.out
    assert job() == "ran"


@pytest.mark.parametrize("ttl", [None, TTL])
@pytest.mark.parametrize("record", ['{"balance": 1}', "42", "alice", "x" * 1000], ids=len)
def test_release_keeps_the_record_that_a_lock_guards(cli: Cli, db: Any, record: str, ttl: int | None) -> None:
    db.set("account:7", record, ex=ttl)
    db.set("redisson:account:7", token(), ex=TTL)
    assert record not in cli("who", "account:7").out.splitlines()
    assert cli("release", "account:7", "--force").status == 0
    assert cli("release", "account:7", "--force").status != 0
    assert cli("release", "account:7", "--force", "--exact").status != 0
    assert db.keys() == ["account:7"]


@pytest.mark.parametrize("ttl", [None, TTL])
@pytest.mark.parametrize("hyphen", ["-", ""])
def test_a_record_with_a_uuid_is_ambiguous(cli: Cli, db: Any, hyphen: str, ttl: int | None) -> None:
    record = plain_uuid().replace("-", hyphen)
    db.set("user 7", record, ex=ttl)
    db.set("redisson:user 7", token(), ex=TTL)
    result = cli("release", "user 7", "--force")
    assert result.status == 2 and db.dbsize() == 2 and record not in result.err
    suggestion = next(line for line in result.err.splitlines() if "python -m" in line)
    assert cli(*shlex.split(suggestion)[3:]).status == 0
    assert cli("release", "user 7", "--force").status == 2
    assert db.keys() == ["user 7"]


@pytest.mark.parametrize("other", ["redisson:job", "job:permit-1"])
def test_two_locks_of_one_name_are_ambiguous(cli: Cli, db: Any, other: str) -> None:
    db.set("job", token(), ex=TTL)
    db.set(other, token(), ex=TTL)
    assert cli("release", "job", "--force").status == 2
    assert cli("release", "job", "--force", "--exact").status == 0
    assert db.keys() == [other]


def test_a_record_with_a_copy_of_a_token_is_kept(cli: Cli, db: Any) -> None:
    db.set("account:7", f"{token()}:web-3:4711:billing")
    assert cli("release", "account:7", "--force").status == 2
    assert db.exists("account:7")


def test_dry_run_and_release_of_every_format(cli: Cli, db: Any) -> None:
    formats = [
        ("redisson:job", plain_uuid()),
        ("job", plain_uuid(8)),
        ("job", token(4)),
        ("job", token() + ":web:1:a"),
    ]
    for name, value in formats:
        db.set(name, value, ex=TTL)
        assert cli("who").keys == [name]
        assert cli("release", "job", "--dry-run").out.startswith(f"Would release {name},")
        assert cli("release", "job", "--dry-run", "--force").status == 0
        assert db.get(name) == value
        assert cli("release", "job", "--force").status == 0
        assert cli("release", "job", "--force") == (1, "nobody\n", "")


def test_locks_of_redis_py(cli: Cli, db: Any) -> None:
    db.lock("stuck").acquire()
    assert cli("who", "stuck")[:2] == (0, db.get("stuck") + "\n")
    assert "could not be notified" in cli("release", "stuck", "--force", "--exact").out
    db.lock("custom").acquire(token="worker-1")
    assert cli("who", "custom")[:2] == (0, "worker-1\n")
    assert_error(cli("release", "custom", "--force", "--token", "worker"), "nothing was deleted")
    assert cli("release", "custom", "--force", "--token", "worker-1").status == 0
    assert db.keys() == []


@pytest.mark.parametrize(
    ("reply", "message"),
    [(b":0\r\n", "just changed"), ([CLOSE], "unknown whether"), (b"-READONLY no\r\n", "not released")],
)
def test_a_failed_deletion_is_reported(invoke: Cli, reply: object, message: str) -> None:
    replies = {b"GETRANGE": f"$36\r\n{token()}\r\n".encode(), b"PTTL": b":9000\r\n", b"EVAL": reply}
    with ScriptedServer(lambda asked: replies.get(asked.words[0], b"-ERR unsupported\r\n")) as server:
        assert_error(
            invoke("release", "job", "--force", "--exact", "--url", f"redis://{HOST}:{server.port}"), message
        )
        assert [asked.words[0] for asked in server.asked].count(b"EVAL") == 1


@pytest.mark.parametrize(
    ("rules", "notified"),
    [
        ("~* &* +@all -@dangerous", True),
        ("~job* &arl:* +@all", True),
        ("~* +@all -@dangerous", False),
        ("~* &* +@all -pubsub", False),
        ("~job* +get +del +pttl +eval", False),
    ],
)
def test_restricted_users(run: Run, cli: Cli, private: Server, db: Any, rules: str, notified: bool) -> None:
    url = user_url(private, rules)

    async def scenario(client: Client) -> None:
        lost = asyncio.Event()
        holder = Lock(client, "job", timeout=TTL, renew=True, on_lost=lambda *_: lost.set())
        await holder.acquire()
        async with client_of(private) as other:
            waiter = Lock(other, "job", timeout=50)
            waiting = asyncio.create_task(waiter.acquire())
            await aeventually(lambda: stats(other)["queued_now"])
            value = db.get("job")
            assert (await asyncio.to_thread(cli, "who", "job", url=url)).status == 0
            result = await asyncio.to_thread(cli, "release", "job", "--force", url=url)
            assert result.status == 0 and db.get("job") != value
            assert ("deleted, but its holder could not be notified" not in result.out) == notified
            if not notified:  # instead of waiting for their next check
                for channel in db.pubsub_channels():
                    db.publish(channel, "- job")
            await lost.wait()
            await waiting
            await waiter.release()

    run(scenario, private)


@pytest.mark.parametrize("rules", ["+@all", "+@all -scan"])
def test_permits_above_100(cli: Cli, private: Server, db: Any, rules: str) -> None:
    url = user_url(private, f"~* {rules}")
    for name in ("a[p]i*:permit-101", "a[p]i*:permit-3000", "api:permit-200"):
        db.set(name, token(), ex=TTL)
    assert len(cli("who", "a[p]i*", url=url).out.splitlines()) == 2
    assert cli("release", "a[p]i*", "--force", url=url).status == 0
    assert db.keys() == ["api:permit-200"]


def test_the_python_interface(run: Run, private: Server, db: Any) -> None:
    async def scenario(client: Client) -> None:
        db.set("job", "alice")
        db.set("redisson:job", token(), ex=TTL)
        async for server in holders.everywhere(client):
            (held,) = [each async for each in server.of("job")]
            assert [each.name async for each in server.all()] == [held.name]
            assert not await server.release(held._replace(name="job", value=b"alice"))
            assert not await server.release(held._replace(value=token().encode()))
            assert await server.release(held)
        assert db.keys() == ["job"]

    run(scenario, private)


# ---- who ----


def test_a_missing_permission_is_an_error(cli: Cli, private: Server, db: Any) -> None:
    db.set("job", token(), ex=TTL)
    db.set("shop:1", token(), ex=TTL)
    url = user_url(private, "~shop:* +@all")
    assert_error(cli("who", "job", url=url), "NoPermissionError")
    assert_error(cli("release", "job", "--force", url=url), "NoPermissionError")
    assert_error(cli("who", "--json", url=url), "incomplete")
    listing = cli("who", url=url)
    assert (listing.status, listing.keys) == (2, ["shop:1"])
    assert cli("who", "--match", "shop:*", url=url).status == 0
    assert cli("who", "shop:2", "--exact", url=url).status == 1
    assert_error(cli("who", "job", url=user_url(private, "~* +@all -pttl")), "pttl")
    assert_error(cli("who", url=user_url(private, "~* +@all -scan")), "SCAN")
    assert_error(cli("who", url=url.replace("42@", "43@")), "invalid username-password")


def test_a_sentinel_is_an_error(cli: Cli, private: Server) -> None:
    sentinel = start_server(private.kind, "--sentinel", config="")
    try:
        for arguments in (["who"], ["who", "job"], ["release", "job", "--force"]):
            assert_error(cli(*arguments, url=sentinel.url), "sentinel")
    finally:
        sentinel.stop()


@pytest.mark.parametrize(
    "reply", [b"-BUSY script", b"-LOADING now", b"-CLUSTERDOWN no", b"-TRYAGAIN no", b":1", b"?"]
)
def test_no_bad_reply_means_free(invoke: Cli, reply: bytes) -> None:
    with ScriptedServer(lambda asked: reply + b"\r\n") as server:
        for arguments in (["who"], ["who", "job"], ["release", "job", "--force"]):
            assert_error(invoke(*arguments, "--url", f"redis://{HOST}:{server.port}"), HOST)


@pytest.mark.parametrize("rules", ["-@dangerous", "-@scripting"])
def test_a_listing_hides_values_and_reads_each_key_once(
    cli: Cli, private: Server, db: Any, rules: str
) -> None:
    url = user_url(private, f"~* +@all {rules}")
    secrets = [plain_uuid(), token(4), token(8), uuid.uuid4().hex, plain_uuid() + ":user:7:secret"]
    for number, secret in enumerate(secrets):
        db.set(f"reset:{number}", secret, ex=TTL)
    db.mset({f"cache:{number}": "text" for number in range(2500)} | {"id": plain_uuid()})
    db.lock("stuck").acquire()
    db.config_resetstat()
    text = cli("who", url=url)
    assert sum(each["calls"] for each in db.info("commandstats").values()) < 2600
    assert "stuck" in text.keys and "id" not in text.keys and text.err == ""
    output = text.out + cli("who", "--json", url=url).out
    assert not [secret for secret in secrets if secret[-12:] in output]
    assert json.loads(cli("who", "--json", "--match", "st*", url=url).out) == [
        {"key": "stuck", "kind": "possible", "owner": None, "ttl_ms": None, "age_seconds": None}
        | {"waiting": 0, "waiters": []}
    ]
    assert cli("who", "free", "--json", url=url) == (1, "[]\n", "")


@pytest.mark.parametrize("lead", [60, 10**6])
def test_the_holders_clock_is_ahead(cli: Cli, db: Any, lead: int) -> None:
    db.set("job", token(age=-lead), ex=TTL)
    with db.pubsub() as holder:
        holder.subscribe("arl:abcdef:web-3:4711")
        assert holder.get_message(timeout=20)
        assert cli("who").out.startswith("job  web-3:4711  requested less than a minute ago,")


def test_control_characters_are_escaped(cli: Cli, db: Any) -> None:
    name = "ü\x1b[2J\n\x9b\u202e'"
    db.set(name, token() + ":\x1b:1:x", ex=TTL)
    db.set(f"redisson:{name}", token(), ex=TTL)
    assert json.loads(cli("who", name, "--exact", "--json").out)[0]["key"] == name
    results = [cli("who"), cli("who", name), cli("release", name, "--force")]
    results += [cli("release", name, "--exact", flag) for flag in ("--dry-run", "--force")]
    for result in results:
        assert r"ü\x1b[2J\n\x9b\u202e'" in result.out + result.err
        assert (result.out + result.err).replace("\n", "").isprintable()


def test_progress_on_a_terminal(cli: Cli, db: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    db.mset({f"cache:{number}": "text" for number in range(4000)})
    reader, writer = pty.openpty()
    with open(reader, "rb") as screen, open(writer, "w") as terminal, monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", terminal)
        assert cli("who")[:2] == (1, "")
        print("end", file=terminal, flush=True)
        line = screen.readline()
    assert b"\rScanning 4,000 keys: 50%" in line and line.endswith(b"  \rend\r\n")


# ---- proxies and clusters ----


@pytest.mark.slow
@needs_twemproxy
def test_behind_twemproxy(cli: Cli, private: Server, db: Any) -> None:
    with running_twemproxy(private) as port:
        url = f"redis://{HOST}:{port}"
        for name in ("job", "job:permit-150"):
            db.set(name, token(4), ex=TTL)
            assert cli("who", "job", url=url)[:2] == (0, db.get(name) + "\n")
            assert "could not be notified" in cli("release", "job", "--force", url=url).out
        assert cli("who", "job", url=url) == (1, "nobody\n", "")
        assert_error(cli("who", url=url), "proxy")


cluster = fixtures.cluster


@pytest.mark.slow
@pytest.mark.parametrize("access", ["unix", "replica", "-@dangerous", "-cluster"])
def test_a_cluster_from_any_node(invoke: Cli, cluster: Cluster, access: str) -> None:
    if access.startswith("-"):
        url = [user_url(server, f"~* &* +@all {access}") for server in cluster.servers][0]
    else:
        url = cluster.primaries[1].unix_url if access == "unix" else cluster.replica.url
    names = ["a", "api:permit-150", "b", "c", "x}"]
    with redis.RedisCluster(host=HOST, port=cluster.primaries[0].port) as client:
        for name in names:
            client.set(name, token(), ex=TTL)
        assert invoke("who", "--url", url).keys == names
        for name in names:
            assert invoke("release", name.partition(":")[0], "--force", "--url", url).status == 0
            assert not client.exists(name)


def test_a_holder_on_a_cluster_is_notified(invoke: Cli, cluster: Cluster) -> None:
    if not any(call(cluster.replica, "COMMAND INFO", "spublish")):
        pytest.skip("the server has no sharded Pub/Sub")
    lost = threading.Event()
    with redis.RedisCluster(host=HOST, port=cluster.primaries[0].port) as client:
        lock = sync.Lock(client, "job", timeout=TTL, renew=True, on_lost=lambda *_: lost.set())
        lock.acquire()
        assert "were notified" in invoke("release", "job", "--force", "--url", cluster.replica.unix_url).out
        assert lost.wait(20)


@pytest.mark.parametrize("moved", ["{moving}", "{moving}:arl-queue"])
def test_a_migrating_slot(invoke: Cli, cluster: Cluster, moved: str) -> None:
    slot, value = call(cluster.replica, "CLUSTER KEYSLOT", "moving"), token()
    source = cluster.owner(slot)
    target = next(server for server in cluster.primaries if server is not source)
    call(source, "SET", "{moving}", value, "EX", TTL)
    call(source, "RPUSH", "{moving}:arl-queue", f"00 {token()} 1000")
    cluster.begin_move(slot, target)
    try:
        call(source, "MIGRATE", HOST, target.port, moved, 0, 10_000)
        assert invoke("who", "{moving}", "--url", source.url)[:2] == (0, f"{value}\n")
        assert invoke("who", "--url", source.url).keys == ["{moving}"]
        assert invoke("release", "{moving}", "--force", "--url", source.url).status == 0
        assert invoke("who", "{moving}", "--url", source.url).status == 1
    finally:
        for server in (source, target):
            call(server, "FLUSHALL")
            call(server, "CLUSTER SETSLOT", slot, "STABLE")


# ---- URLs and usage errors ----


@pytest.fixture
def offline(monkeypatch: pytest.MonkeyPatch) -> None:
    """A misread URL could name any host, so no connection may be opened."""
    for name in ("open_connection", "open_unix_connection"):
        monkeypatch.setattr(asyncio, name, lambda *_, **__: pytest.fail("tried to connect"))
    monkeypatch.setattr("signal.signal", lambda *_: None)  # `demo` installs handlers


@pytest.mark.parametrize(
    "url",
    [
        *(
            f"redis://u:{head}{sign}Zq2@host"
            for head in ("Zq1", "4711", "x@Zq1", "")
            for sign in "#/?[\u2100"
            if sign in "#/?" or head == "Zq1"
        ),
        *(f"redis://host{sign}password=Zq1" for sign in (",", "/0&", "?client_name=a?")),
        "redis://u:4711?Zq1=Zq2@host",
        "redis://host?password=Zq1&Zq2=Zq3",
        "redis://host?password=Zq1#Zq2",
        "redis://:Zq1",
        "unix://:4711/Zq2@/socket",
        "Zq1:Zq2@host",
        *(f"redis+sentinel://u:4711{sign}Zq2@host/main" for sign in "#/?"),
        *(f"redis+sentinel://:Zq1@{rest}" for rest in ("host", "host/", "host,/main", "a,b:x/main", "/main")),
        "redis+sentinel://host/main&sentinel_password=Zq1",
        "redis+sentinel://host/main?sentinel_password=Zq1&Zq2=Zq3",
        "redis+sentinel://host/main?sentinel_password=Zq1#Zq2",
        "redis://host?sentinel_password=Zq1",
        *(
            f"rediss://:Zq1@host?{option}"
            for option in (
                "x=1",
                "db=x",
                "protocol=4",
                "retry=3",
                "encoding=x",
                "socket_timeout=-1",
                "ssl_cert_reqs=x",
                "parser_class=x",
            )
        ),
    ],
)
def test_a_bad_url_is_one_line_without_the_password(invoke: Cli, offline: None, url: str) -> None:
    for command in (["who"], ["release", "job", "--force"], ["demo"]):
        result = invoke(*command, "--url", url)
        assert result[:2] == (1 if command == ["demo"] else 2, "")
        assert result.err.startswith("--url: ") and len(result.err.splitlines()) == 1
        assert "zq" not in result.err.lower() and "4711" not in result.err


@pytest.mark.parametrize(
    "line",
    [
        "URL",
        "--url URL who",
        "who URL",
        "who job URL",
        "who --uri=URL",
        "who job -a Zq1",
        "who job -aZq1",
        "who --json=URL",
        "who --=URL",
        "demo URL",
        "demo --times URL",
    ],
)
def test_usage_errors_show_no_password(invoke: Cli, offline: None, line: str) -> None:
    result = invoke(*line.replace("URL", "redis://:Zq1'#Zq2@host").split())
    assert result.status == 2 and "error: " in result.err and "Zq" not in result.out + result.err


@pytest.mark.parametrize("scheme", ["redis", "VALKEYS", "redis+socket", "sentinel"])
@pytest.mark.parametrize("options", [(), ("--url", "redis://other")])
def test_check_refuses_a_url_as_its_name(
    invoke: Cli, offline: None, scheme: str, options: tuple[str, ...]
) -> None:
    result = invoke("check", f"{scheme}://:Zq1@production", *options)
    assert result.status == 2 and "with --url" in result.err and "Zq" not in result.err


def test_check_names_the_server(cli: Cli, private: Server) -> None:
    result = cli("check", url=user_url(private, "~* &* +@all"))
    assert f"redis://{HOST}:{private.port}" in result.out.splitlines()[0] and "sesame" not in result.out


@pytest.mark.parametrize("command", [("who",), ("release", "--force"), ("release", "--dry-run")])
def test_a_pattern_as_the_name_mentions_match(cli: Cli, db: Any, command: tuple[str, ...]) -> None:
    db.set("lock:a", token(), ex=TTL)
    result = cli(*command, "lock:*")
    assert (result.status, result.out) == (1, "nobody\n") and "--match='lock:*'" in result.err
    assert db.exists("lock:a") and not cli(*command, "lock:b").err
    db.set("lock:*", token(), ex=TTL)
    assert "--match" not in cli(*command, "lock:*").err


@pytest.mark.parametrize(
    ("age", "text"), [(16, "less than a minute"), (1568, "about 26 min"), (7184, "about 2 h 0 min")]
)
def test_the_age_is_no_more_precise_than_a_token(age: int, text: str) -> None:
    assert lease_summary(age, 1000).startswith(f"requested {text} ago,")


def test_an_empty_host_is_localhost_with_a_warning(cli: Cli, private: Server) -> None:
    result = cli("who", "job", url=f"redis://:{private.port}/1/")
    assert result[:2] == (1, "nobody\n") and "localhost" in result.err
    assert not cli("who", "job", url=f"redis://?host={HOST}&port={private.port}").err


def test_valid_urls(cli: Cli, private: Server) -> None:
    user_url(private, "~* +@all >p@ss >a#/?")
    address = f"{HOST}:{private.port}"
    for url in (
        f"valkey://{address}/1?protocol=3&client_name=me@home&socket_timeout=30",
        f"redis://operator:p@ss@{address}",
        f"redis://operator:a%23%2F%3F@{address}",
        f"redis://{address}?username=operator&password=p@ss",
        f"unix://operator:p@ss@{private.unix_path}?db=1",
    ):
        assert cli("who", "job", url=url) == (1, "nobody\n", "")


@pytest.mark.parametrize("command", [("who", "job"), ("release", "job", "--force"), ("check",)])
def test_the_url_from_the_environment(
    invoke: Cli, private: Server, db: Any, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
) -> None:
    db.set("job", token(), ex=TTL)
    monkeypatch.setenv("AIOREDLOCK_URL", user_url(private, "~* &* +@all"))
    result = invoke(*command)
    assert result.status == 0 and "sesame" not in result.out + result.err


def test_a_bad_url_in_the_environment(
    invoke: Cli, private: Server, db: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AIOREDLOCK_URL", f"redis://u:Zq1#Zq2@{HOST}:{private.port}")
    result = invoke("who", "job")
    assert result.status == 2 and result.err.startswith("AIOREDLOCK_URL: ") and "Zq" not in result.err
    assert invoke("who", "job", "--url", private.url) == (1, "nobody\n", "")


def test_the_demo_and_an_empty_variable_use_no_url_from_the_environment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("AIOREDLOCK_URL", "redis://production")
    assert parse(["demo"]).url is None
    monkeypatch.setenv("AIOREDLOCK_URL", "")
    assert parse(["who"]).url == "redis://localhost"


def test_version(capsys):
    with pytest.raises(SystemExit, match="0"):
        main(["--version"])
    assert capsys.readouterr().out == f"aioredlock_c {__version__}\n"
