"""What `check` says about `protect_locks`: its term keys, and the replicas."""

import contextlib
import re

import pytest
import redis
from checking import ALL, check, user_url
from support.clusters import call
from support.protected import SlowLink, await_replicas, end_grace_period, suspended
from support.servers import HOST, running_server
from support.waiting import eventually

from aioredlock_c._cli.check import protection_trial
from aioredlock_c._session.term_key import term_command
from aioredlock_c.sync import Lock, protect_locks

WARNS = {"protection": "warning"}


@pytest.fixture(scope="module")
def private(server_kind):
    with running_server(server_kind) as server:
        yield server


@pytest.fixture
def empty(private):
    private.admin().flushall()
    return private


@pytest.fixture
def start(any_server):
    with contextlib.ExitStack() as stack:
        options = "--repl-diskless-sync", "no"
        yield lambda *more: stack.enter_context(running_server(any_server.kind, *options, *more))


def await_report(url, problems):
    """On a busy machine the replicas do lag at times, and `check` is right to say so."""
    reports = []
    eventually(lambda: reports.append(check(url)) or reports[-1].problems == problems, 30)
    return reports[-1]


@pytest.mark.parametrize("key", ["arl-term:v2", "arl-term"])
def test_other_data_in_a_term_key(empty, key):
    admin = empty.admin()
    other_format = "abc 123" if key == "arl-term:v2" else "abc def - - 123"
    for command in (
        ("SET", key, "secret"),
        ("SET", key, ""),
        ("SET", key, other_format),
        ("RPUSH", key, "secret"),
    ):
        admin.flushall()
        admin.execute_command(*command)
        before = admin.dump(key)
        report = check(empty.url)
        message = report["protection"]["message"]
        assert report.problems == WARNS and f"{key} holds other data" in message and "secret" not in message
        assert ("version 0.3" in message) == (report["protection"]["replicas"] == 0) == (key == "arl-term")
        assert admin.keys() == [key] and admin.dump(key) == before
        with pytest.raises(redis.ResponseError, match=r"other data|WRONGTYPE"):
            admin.execute_command(*term_command(key.encode(), 0))


def test_a_term_is_neither_begun_nor_changed(empty):
    admin = empty.admin()
    assert not check(empty.url).problems and not admin.keys()
    end_grace_period(empty)
    end_grace_period(empty, "arl-term")
    current = {key: admin.get(key) for key in admin.keys()}
    for terms in current, {key: f"abc{value}" for key, value in current.items()}:  # as before a restart
        admin.mset(terms)
        assert not check(empty.url).problems
        assert {key: admin.get(key) for key in admin.keys()} == terms


def test_a_user_of_only_one_term_key(empty):
    url = user_url(empty, "~job* ~arl-term &* +@all")
    empty.admin().set("arl-term:v2", "data")  # which this user's locks never read
    finding = check(url, "job")["protection"]
    assert (finding["status"], finding["remedy"], finding["replicas"]) == ("warning", "allow ~arl-term*", 0)
    assert "weaker protection of version 0.3" in finding["message"] and "1 server;" in finding["message"]
    end_grace_period(empty, "arl-term")
    with redis.Redis.from_url(url) as client:
        protect_locks(client, replicas=0)
        with Lock(client, "job", blocking_timeout=30):
            pass

    empty.admin().set("arl-term", "data")
    assert "arl-term holds other data" in check(url, "job")["protection"]["message"]
    empty.admin().delete("arl-term:v2")
    assert not check(user_url(empty, "~job* ~arl-term:v2* &* +@all"), "job").problems


def test_a_term_key_that_cannot_be_written(empty):
    if empty.kind == "redis6":
        pytest.skip("Redis 6 has no permissions for parts of the keyspace")
    assert check(user_url(empty, "~job* %R~arl-term* &* +@all"), "job").problems == WARNS
    url = user_url(empty, "~job* &* +@all")
    call(empty, "ACL SETUSER", "app", "(~arl-term* +@all -set)")
    assert check(url, "job").problems == WARNS


@pytest.mark.slow
def test_replicas(start):
    primary, replicas = start(), []
    for problems in WARNS, {}:
        replicas.append(start("--replicaof", HOST, str(primary.port), "--replica-read-only", "no"))
        await_replicas(primary, len(replicas))
        finding = await_report(primary.url, problems)["protection"]
        assert re.search(
            rf"{len(replicas) + 1} servers; unreachable and chained .*n // 2", finding["message"]
        )
    assert finding["replicas"] == 1

    assert str(primary.port) in check(replicas[0].url)["server"]["remedy"]
    assert check(user_url(replicas[0], f"{ALL} -@dangerous"))["server"]["status"] == "fail"
    assert check(user_url(primary, f"{ALL} -wait"))["protection"]["remedy"] == "allow +wait"

    with suspended(replicas[0]), suspended(replicas[1]):
        message = check(primary.url)["protection"]["message"]
    assert "0 of 1 replicas confirmed a write within 500 ms" in message and "3 servers" in message

    for replica in replicas:
        replica.stop()
    eventually(lambda: "connected_slaves:0" in call(primary, "INFO"), 30)
    assert check(primary.url).problems == {"replicas": "warning", "protection": "warning"}


@pytest.mark.slow
def test_a_replica_that_is_slower_than_the_first_wait(start, monkeypatch):
    primary = start()
    with SlowLink(primary) as line:
        start("--replicaof", HOST, str(line.port))
        await_replicas(primary, 1)
        line.delay = 0.52  # WAIT usually succeeds, because the server notices its timeout late
        finding = check(primary.url)["protection"]
        assert (
            finding["status"] == "warning" and finding["replicas"] is None and "500 ms" in finding["message"]
        )

        line.delay = 0.1
        monkeypatch.setattr(
            protection_trial, "WAITS_PER_SOCKET_TIMEOUT", 512
        )  # a short timeout would be flaky
        assert " 63 ms" in check(f"{primary.url}?socket_timeout=32")["protection"]["message"]
