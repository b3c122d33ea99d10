"""Every command takes a Sentinel URL, and `run` follows a failover."""

import sys

import pytest
import redis
import running
from running import WAITS, wait_until
from support import tls
from support.proxy import Proxy
from support.sentinels import NAME, watched_master
from support.servers import HOST, free_port, running_server, start_server

from aioredlock_c.__main__ import main, shown
from aioredlock_c._admin.errors import sentinels_of
from aioredlock_c._cli.urls import client_for

runs = running.runs
slow = pytest.mark.slow
CREDENTIALS = "sentinel_username=finder&sentinel_password=Zq%232"


@pytest.fixture(scope="module")
def service(any_server):
    """A primary and its sentinel, with different passwords."""
    with running_server(any_server.kind, "--requirepass", "Zq1") as primary:
        config = f"""
            sentinel monitor main {HOST} {primary.port} 1
            sentinel auth-pass main Zq1
            user default off
            user finder on >Zq#2 +@all &*
        """
        sentinel = start_server(primary.kind, "--sentinel", config=config)
        yield primary, sentinel
        sentinel.stop()


@pytest.fixture
def url(service):
    """The first of its sentinels is down."""
    return f"redis+sentinel://:Zq1@{HOST}:{free_port()},{HOST}:{service[1].port}/main/3?{CREDENTIALS}"


def test_the_addresses_of_a_url():
    url = f"VALKEYS+Sentinel://u:Zq,1@a,[::1]:5,[::2]/my%20app/2?{CREDENTIALS}"
    client = client_for(url)
    settings = [each.connection_pool.connection_kwargs for each in sentinels_of(client)]
    assert [(each["host"], each["port"]) for each in settings] == [("a", 26379), ("::1", 5), ("::2", 26379)]
    assert client.connection_pool.service_name == "my app"
    assert shown(url) == "rediss+sentinel://a,[::1]:5,[::2]/my%20app/2"


def test_run_check_who_and_release(runs, service, url, capsys):
    run = runs.script(WAITS, "--url", url, "--lease", 600).ready()
    with redis.Redis(HOST, service[0].port, db=3, password="Zq1") as primary:
        assert primary.exists(runs.key)
    for command in ["check"], ["who"], ["who", runs.key], ["release", runs.key, "--force"]:
        assert main([*command, "--url", url]) == 0
    status, _, err = run.result()
    assert status == 125 and "Warning" not in err
    assert "Zq" not in "".join(capsys.readouterr()) + err


@slow
def test_demo(runs, url):
    demo = runs.spawn([sys.executable, "-m", "aioredlock_c", "demo", "--times", "1", "--url", url])
    status, out, err = demo.result()
    assert (status, err) == (0, "") and "counted to 40 of 40" in out


@slow
@pytest.mark.parametrize(
    ("rest", "message"),
    [
        ("{sentinel}/main", "sentinel_password"),
        ("{sentinel}/main?sentinel_password=Zq3", "sentinel_password"),
        ("{sentinel}/other?" + CREDENTIALS, "SERVICE"),
        ("{sentinel}/main?" + CREDENTIALS, "AuthenticationError"),
        ("{primary}/main?sentinel_password=Zq1", "sentinel"),
    ],
)
def test_run_does_not_wait_for_a_wrong_url(runs, service, rest, message):
    url = f"redis+sentinel://{HOST}:" + rest.format(primary=service[0].port, sentinel=service[1].port)
    status, out, err = runs.script("echo ran", "--url", url).result()
    assert (status, out) == (69, "") and message in err.partition("://")[2] and "Zq" not in err


@slow
def test_run_waits_for_a_sentinel_that_is_down(runs, service, url):
    _, sentinel = service
    sentinel.process.kill()
    run = runs.script("echo ran", "--url", url)
    assert "waiting for redis+sentinel://" in (line := run.line(run.stderr)) and "Zq" not in line
    sentinel.restart()
    assert run.result() == (0, "ran\n", "")


@slow
def test_tls(runs, any_server, tmp_path):
    """A proxy provides TLS for each server, so the sentinel must report a port that it cannot monitor."""
    context, authority = tls.authority(tmp_path)
    with Proxy(HOST, any_server.port, tls=context) as primary:
        config = f"""
            sentinel monitor main {HOST} {primary.port} 1
            sentinel down-after-milliseconds main 600000
        """
        sentinel = start_server(any_server.kind, "--sentinel", config=config)
        try:
            with Proxy(HOST, sentinel.port, tls=context) as proxy:
                url = f"rediss+sentinel://{HOST}:{proxy.port}/main?ssl_check_hostname=no"
                status, _, err = runs.script("true", "--url", url).result()
                assert status == 69 and "certificates" in err
                result = runs.script("echo ran", "--url", f"{url}&ssl_ca_certs={authority}").result()
                assert result[:2] == (0, "ran\n")
        finally:
            sentinel.stop()


@slow
@pytest.mark.mutual_exclusion
def test_a_holder_and_a_waiter_follow_a_failover(runs, any_server, tmp_path):
    with watched_master(any_server.kind) as watched:
        hosts = ",".join(f"{host}:{port}" for host, port in watched.addresses)
        options = "--url", f"redis+sentinel://{hosts}/{NAME}", "--lease", 40
        old, replicas, queue = watched.master(), watched.replicas(), f"{runs.key}:arl-queue"
        holder = runs.script(f"{WAITS}; touch {tmp_path}/ended; exit 3", *options).ready()
        waiter = runs.script(f"test -e {tmp_path}/ended", *options)
        wait_until(lambda: all(each.admin().exists(queue) for each in replicas))
        old.process.kill()
        wait_until(lambda: watched.master() is not old)
        runs.wait_for_renewal(watched.master().admin())
        holder.proceed()
        assert (holder.result()[0], waiter.result()[0]) == (3, 0)
        assert not watched.master().admin().exists(runs.key)
