"""The commands accept every TLS URL that can connect, and name the cause if one cannot."""

import os

import pytest
import redis.asyncio
import running
from support import tls
from support.proxy import Proxy
from support.servers import HOST, running_server, start_server

from aioredlock_c.__main__ import main

runs = running.runs
needs_ca_path = pytest.mark.skipif(
    "ssl_ca_path" not in redis.asyncio.SSLConnection.__init__.__code__.co_varnames,
    reason="this redis-py has no ssl_ca_path",
)


@pytest.fixture
def who(capsys):
    def invoke(url):
        try:
            status = main(["who", "job", "--exact", "--url", url])
        except SystemExit as error:
            status = error.code
        return status, *capsys.readouterr()

    return invoke


@pytest.fixture
def secured(any_server, tmp_path):
    """The beginning of a URL with TLS, up to its options, and the file of its certificate authority."""
    context, authority = tls.authority(tmp_path)
    with Proxy(HOST, any_server.port, tls=context) as proxy:
        yield f"rediss://{tls.NAME}:{proxy.port}?", authority


@pytest.mark.parametrize(
    "options",
    [
        pytest.param("ssl_ca_certs={ca}&ssl_ca_path=/no/folder", marks=needs_ca_path),
        pytest.param("ssl_ca_path={ca}&ssl_ca_certs={ca}", marks=needs_ca_path),
        pytest.param("ssl_ca_path=/no/folder&ssl_cert_reqs=none", marks=needs_ca_path),
        "ssl_ca_certs={ca}&ssl_ca_certs=/no/file",
    ],
)
def test_a_file_that_is_not_needed_may_be_missing(who, secured, options):
    url, authority = secured
    assert who(url + options.format(ca=authority)) == (1, "nobody\n", "")


@needs_ca_path
def test_the_system_may_have_the_authority(who, secured, monkeypatch):
    url, authority = secured
    monkeypatch.setenv("SSL_CERT_FILE", str(authority))
    assert who(url + "ssl_ca_path=/no/folder/beside/the/system") == (1, "nobody\n", "")


@pytest.mark.parametrize("option", ["ssl_certfile", "ssl_keyfile"])
def test_half_of_an_identity_is_refused_unless_redis_py_ignores_it(who, secured, option):
    url, authority = secured
    status, _, err = who(f"{url}ssl_ca_certs={authority}&{option}=/no/file")
    try:
        redis.asyncio.SSLConnection(**{option: "/no/file"}).ssl_context.get()
    except (OSError, TypeError):
        assert status == 2 and f"'{option}': cannot read" in err
    else:
        assert (status, err) == (1, "")


@pytest.mark.slow
@needs_ca_path
def test_a_missing_directory_that_is_needed_is_a_usage_error(who, runs, secured, tmp_path):
    url, _ = secured
    for path in "/no/folder", tmp_path / "authority.pem":
        status, out, err = who(f"{url}ssl_ca_path={path}")
        assert (status, out) == (2, "") and "'ssl_ca_path': cannot read" in err
    status, out, err = runs.script("echo ran", "--url", f"{url}ssl_ca_path=/no/folder").result()
    assert (status, out) == (2, "") and "'ssl_ca_path': cannot read" in err
    status, _, err = who(f"{url}ssl_ca_path=/no/folder{os.pathsep}{tmp_path}")
    assert status == 2 and "certificate verify failed" in err


# ---- TLS on one side only ----

QUICKLY = "socket_connect_timeout=0.3"  # a server without TLS does not reply to the handshake


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--requirepass", "Zq1")], ids=["open", "password"])
def test_a_port_without_tls(who, runs, server_kind, options):
    with running_server(server_kind, *options) as server:
        url = f"rediss://:Zq1@{HOST}:{server.port}?{QUICKLY}"
        results = {2: who(url), 69: runs.script("echo ran", "--url", url).result()}
    for expected, (status, out, err) in results.items():
        assert (status, out) == (expected, "") and "does not use TLS" in err and "Zq" not in err


@pytest.mark.slow
def test_sentinels_or_their_primary_without_tls(who, any_server, tmp_path):
    context, authority = tls.authority(tmp_path)
    config = f"sentinel monitor main {HOST} {any_server.port} 1"
    sentinel = start_server(any_server.kind, "--sentinel", config=config)
    try:
        assert (
            "sentinels do not use TLS" in who(f"rediss+sentinel://{HOST}:{sentinel.port}/main?{QUICKLY}")[2]
        )
        with Proxy(HOST, sentinel.port, tls=context) as proxy:
            options = f"ssl_ca_certs={authority}&socket_connect_timeout=2"
            assert (
                "server does not use TLS"
                in who(f"rediss+sentinel://{tls.NAME}:{proxy.port}/main?{options}")[2]
            )
    finally:
        sentinel.stop()


@pytest.mark.slow
def test_a_suspended_server_is_not_taken_for_one_without_tls(who, any_server):
    with running_server(any_server.kind) as server:
        running.suspend(server.process.pid)
        status, _, err = who(f"rediss://{HOST}:{server.port}?{QUICKLY}")
    assert status == 2 and "Timeout" in err and "TLS" not in err


def test_a_port_that_expects_tls(who, secured):
    status, _, err = who(secured[0].replace("rediss:", "redis:"))
    assert status == 2 and "use rediss://" in err
