"""`check` agrees with what locks do, never calls the unknown "ok", and leaves the server as it was."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
from contextlib import ExitStack, suppress

import pytest
from support import tls
from support.clusters import SLOTS, call
from support.proxy import Proxy
from support.scripted_server import ScriptedServer
from support.servers import HOST, free_port, running_server, start_server
from support.waiting import eventually

from aioredlock_c.__main__ import main
from aioredlock_c._cli import trials
from aioredlock_c._cli.findings import Replicas, Status, judge_server

PASSWORD = "sesame-42"
ALL = "~* &* +@all"
LOCKS = "+set +get +del +pexpire +pttl +eval +evalsha"
QUEUE = "+hello +subscribe +publish +pubsub|numsub +lpop +rpush +lrem +lpos +lrange &arl:*"
NO_LOCKS = {"permissions": "fail", "protection": "unknown"}
NO_INFO = {"eviction": "unknown", "replicas": "unknown", "protection": "warning"}


class Report:
    def __init__(self, findings):
        self.findings = findings
        self.problems = {each["check"]: each["status"] for each in findings if each["status"] != "ok"}

    def __getitem__(self, check):
        return next(each for each in self.findings if each["check"] == check)


@pytest.fixture
def check(capsys):
    def run(url, *name):
        status = main(["check", *name, "--json", "--url", url])
        out, err = capsys.readouterr()
        findings = json.loads(out)
        assert not err and PASSWORD not in out
        assert status == any(each["status"] in ("fail", "unknown") for each in findings)
        assert all(bool(each["remedy"]) == (each["status"] != "ok") for each in findings)
        return Report(findings)

    return run


@pytest.fixture(scope="module")
def private(server_kind):
    with running_server(server_kind) as server:
        yield server


@pytest.fixture
def start(any_server):
    with ExitStack() as stack:
        yield lambda *options: stack.enter_context(running_server(any_server.kind, *options))


def user_url(server, rules):
    call(server, "ACL SETUSER", "app", "reset", "on", f">{PASSWORD}", "resetchannels", *rules.split())
    return f"redis://app:{PASSWORD}@{HOST}:{server.port}"


def test_a_default_server_is_fit_by_every_kind_of_url(check, private, tmp_path):
    for url in (private.unix_url, f"valkey://{HOST}:{private.port}/3?protocol=3&decode_responses=1"):
        report = check(url)
        assert not report.problems and report["protection"]["replicas"] == 0
    relay, authority = tls.relay(HOST, private.port, tmp_path)
    with relay:
        assert not check(f"rediss://{tls.NAME}:{relay.port}?ssl_ca_certs={authority}").problems
    assert not private.admin().info("keyspace")


def test_the_text_has_one_line_per_finding(private, capsys):
    assert main(["check", "--url", user_url(private, f"{ALL} -lpos")]) == 0
    lines = capsys.readouterr().out.splitlines()
    checks = ["server", "eviction", "permissions", "queue", "fencing", "replicas", "protection"]
    assert [line.split()[1] for line in lines] == checks
    assert lines[3].startswith("warning") and "+lpos" in lines[3].partition("Remedy:")[2]


def test_existing_keys_are_neither_read_nor_written(check, start):
    server = start()
    admin, data = server.admin(), dict.fromkeys(["arl-term", "job", "job:arl-queue", "job:arl-fence"], "x")
    admin.mset(data)
    settings = admin.config_get()
    with admin.monitor() as monitor:
        assert not check(server.url, "job").problems
        admin.echo("end")
        commands = list(iter(lambda: monitor.next_command()["command"], "ECHO end"))
    # A script's text ends with a newline; its own commands are listed separately.
    named = [each for each in commands if data.keys() & each.rpartition("\\n")[2].split()]
    assert named == ["EVAL return 0 1 arl-term"]
    assert {key: admin.get(key) for key in admin.keys()} == data and admin.config_get() == settings


@pytest.mark.slow
def test_a_disconnect_leaves_no_key(check, start):
    server = start()
    with Proxy(HOST, server.port) as proxy:
        check(proxy.url)
        scripts = [request.verb for request in proxy.requests if request.words[0] == b"EVAL"]
        for index, verb in enumerate(scripts):
            cut = proxy.cut_at(verb, 0, skip=scripts[:index].count(verb), fin=True)
            assert check(proxy.url).problems
            assert cut.done.wait(10) and not server.admin().keys()


def test_permissions(check, private):
    cases = [
        (f"~job* ~arl-term {LOCKS} {QUEUE} +info +time", {}),
        (f"~job* {LOCKS}", NO_INFO | {"queue": "warning", "fencing": "warning"}),
        (f"{ALL} -@dangerous", NO_INFO),
        (f"{ALL} -info", {"replicas": "unknown", "protection": "warning"}),
        (f"{ALL} -time", {"fencing": "warning", "protection": "warning"}),
        (f"{ALL} -wait -config", {}),
        ("~job* &* +@all", {"protection": "warning"}),
        ("~* +@all", {"queue": "warning"}),
        ("~other* &* +@all", NO_LOCKS),
        ("-@all", NO_INFO | NO_LOCKS),
        *((f"{ALL} -{verb}", {"queue": "warning"}) for verb in ("subscribe", "publish", "lpop", "lrem")),
    ]
    for rules, problems in cases:
        assert check(user_url(private, rules), "job").problems == problems, rules
    for rule in LOCKS.split():
        report = check(user_url(private, f"{ALL} -{rule[1:]}"))
        assert report.problems == NO_LOCKS and f"allow {rule}," in report["permissions"]["remedy"]
    assert check(user_url(private, "~job* &* +@all"))["permissions"]["status"] == "unknown"
    assert not private.admin().keys()


@pytest.mark.parametrize(
    ("commands", "problems"),
    [
        ("CONFIG", {}),
        ("HELLO", {"queue": "warning"}),
        ("EVALSHA", NO_LOCKS),
        ("INFO CONFIG HELLO", NO_INFO | {"server": "unknown", "queue": "warning"}),
    ],
)
def test_renamed_commands(check, start, commands, problems):
    server = start(
        *(word for name in commands.split() for word in ("--rename-command", name, f"hidden-{name}"))
    )
    assert check(server.url).problems == problems


@pytest.mark.parametrize(
    ("options", "subject", "status", "remedy"),
    [
        ("--maxmemory-policy volatile-lru --maxmemory 1gb", "eviction", "fail", "noeviction"),
        ("--maxmemory-policy allkeys-lru", "eviction", "warning", "noeviction"),
        ("--maxmemory 1", "permissions", "fail", "raise maxmemory"),
        ("--min-replicas-to-write 1", "permissions", "fail", "min-replicas-to-write"),
    ],
)
def test_settings(check, start, options, subject, status, remedy):
    finding = check(start(*options.split()).url)[subject]
    assert finding["status"] == status and remedy in finding["remedy"]


def test_versions_and_majorities():
    for version, status in ("6.0.20", Status.FAIL), ("10.0.0", Status.OK), ("?", Status.UNKNOWN):
        assert judge_server({"role": "master", "redis_version": version}).status is status
    assert [Replicas(count, count).majority for count in range(5)] == [0, 1, 1, 2, 2]


def test_replicas(check, start, monkeypatch):
    monkeypatch.setattr(trials, "WAIT_ATTEMPTS", 200)
    primary, replicas = start("--repl-diskless-sync", "no"), []
    for problems in {"protection": "warning"}, {}:
        replicas.append(start("--replicaof", HOST, str(primary.port), "--replica-read-only", "no"))
        eventually(lambda: call(primary, "INFO").count("state=online") == len(replicas), 30)
        report = check(primary.url)
        assert report.problems == problems and report["protection"]["replicas"] == 1

    assert str(primary.port) in check(replicas[0].url)["server"]["remedy"]
    assert check(user_url(replicas[0], f"{ALL} -@dangerous"))["server"]["status"] == "fail"
    assert check(user_url(primary, f"{ALL} -wait"))["protection"]["remedy"] == "allow +wait"

    monkeypatch.setattr(trials, "WAIT_ATTEMPTS", 1)
    for replica in replicas:
        replica.process.send_signal(signal.SIGSTOP)
        os.waitpid(replica.process.pid, os.WUNTRACED)
    assert "0 of 1" in check(primary.url)["protection"]["message"]

    for replica in replicas:
        replica.stop()
    eventually(lambda: "connected_slaves:0" in call(primary, "INFO"), 30)
    assert check(primary.url).problems == {"replicas": "warning", "protection": "warning"}


@pytest.mark.slow
def test_a_cluster(check, start, monkeypatch):
    # The long node timeout keeps the cluster up when a node is stopped, or the machine is slow.
    options = "--cluster-enabled yes --cluster-node-timeout 600000 --repl-diskless-sync no".split()
    nodes = first, second, replica = [start(*options) for _ in range(3)]
    if first.admin().info()["redis_version"].startswith("6."):
        pytest.skip("a cluster of Redis 6.2 has no queue")
    assert check(first.url)["cluster"]["status"] == "fail"
    for index, node in enumerate((first, second)):
        call(node, "CLUSTER ADDSLOTS", *range(index * SLOTS // 2, (index + 1) * SLOTS // 2))
    for node, other in (first, second), (replica, first), (replica, second):
        call(node, "CLUSTER MEET", HOST, other.port)
    eventually(lambda: all("cluster_state:ok" in call(node, "CLUSTER INFO") for node in nodes), 60)

    def examined(report):
        return {int(each["node"].split(":")[1]) for each in report.findings if each["node"]}

    rules = "~job* ~{job* ~arl-term:* &arl:* +@all -@dangerous +info"
    restricted, *_ = [user_url(node, rules) for node in nodes]
    for url in first.unix_url, replica.url, restricted:
        report = check(url, "job")
        assert not report.problems and examined(report) == {first.port, second.port}
    assert examined(check(second.url, "{b}")) == {first.port}
    assert check(first.url, "a}b").problems == {"queue": "warning"}
    assert check(user_url(first, f"{ALL} -cluster")).problems == {"cluster": "fail", "protection": "unknown"}

    slot = call(first, "CLUSTER KEYSLOT", "b")
    call(first, "CLUSTER SETSLOT", slot, "MIGRATING", call(second, "CLUSTER MYID"))
    assert check(first.url, "{b}")["permissions"]["status"] == "unknown"
    call(first, "CLUSTER SETSLOT", slot, "STABLE")

    monkeypatch.setattr(trials, "WAIT_ATTEMPTS", 1)
    call(replica, "CLUSTER REPLICATE", call(first, "CLUSTER MYID"))
    eventually(lambda: "state=online" in call(first, "INFO"), 30)
    eventually(lambda: "master_link_status:up" in call(replica, "INFO"), 30)
    lacking = [each["node"] for each in check(replica.url).findings if "0 of 1 replicas" in each["message"]]
    assert f"{HOST}:{second.port}" in lacking
    assert not first.admin().keys() and not second.admin().keys()

    second.stop()
    report = check(first.url)
    assert report.problems["server"] == "fail" and report["permissions"]["status"] == "ok"


@pytest.mark.skipif(not shutil.which("nutcracker"), reason="twemproxy is not installed")
def test_behind_twemproxy(check, start, tmp_path):
    server, port, config = start(), free_port(), tmp_path / "proxy.yml"
    config.write_text(
        f"a:\n  listen: {HOST}:{port}\n  redis: true\n  servers:\n   - {HOST}:{server.port}:1\n"
    )

    def is_listening():
        with suppress(OSError), socket.create_connection((HOST, port)):
            return True

    command = ["nutcracker", "-c", str(config), "-a", HOST, "-s", str(free_port()), "-o", os.devnull]
    with subprocess.Popen(command) as proxy:
        try:
            eventually(is_listening, 20)
            unknown = dict.fromkeys(["server", "eviction", "replicas", "protection"], "unknown")
            assert check(f"redis://{HOST}:{port}").problems == unknown | {"queue": "warning"}
        finally:
            proxy.kill()


def test_an_error_is_one_line_and_status_2(any_server, capsys, tmp_path, request):
    sentinel = start_server(any_server.kind, "--sentinel", config="")
    request.addfinalizer(sentinel.stop)
    with ScriptedServer(lambda asked: b"+OK\r\n") as agreeable:
        for url in (
            sentinel.url,
            f"unix://{tmp_path}/missing",
            f"redis://nobody:{PASSWORD}@{HOST}:{any_server.port}",
            f"redis://:{PASSWORD}#@{HOST}:{any_server.port}",
            f"redis://{HOST}:{agreeable.port}",
        ):
            with pytest.raises(SystemExit, match="2"):
                main(["check", "--json", "--url", url])
            out, err = capsys.readouterr()
            assert not out and err.count("\n") == 1 and PASSWORD not in err
