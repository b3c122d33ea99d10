"""The commands accept every TLS URL that can connect, and name the cause if one cannot."""

import asyncio
import os
from contextlib import closing

import pytest
import redis.asyncio
import running
from support import tls
from support.looped import Looped
from support.proxy import Proxy
from support.servers import HOST, running_server, start_server
from support.twemproxy import needs_twemproxy, running_twemproxy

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


class PortWithBoth(Looped):
    """Chooses TLS by the first byte of a connection, and stalls or closes the first handshakes."""

    def __init__(self, plain_port, tls_port, faults):
        self.plain_port, self.tls_port, self.faults = plain_port, tls_port, list(faults)

    async def begin(self):
        self._listener = await asyncio.start_server(self._serve, HOST, 0)
        self.port = self._listener.sockets[0].getsockname()[1]

    async def finish(self):
        self._listener.close()

    async def _serve(self, reader, writer):
        with closing(writer):
            is_tls = (first := await reader.read(1)) == b"\x16"
            if not is_tls or not self.faults:
                replies, server = await asyncio.open_connection(
                    HOST, self.tls_port if is_tls else self.plain_port
                )
                server.write(first)
                await asyncio.gather(self._copy(reader, server), self._copy(replies, writer))
            elif self.faults.pop() == "stall":
                await reader.read()

    async def _copy(self, reader, writer):
        with closing(writer):
            while data := await reader.read(65536):
                writer.write(data)


@pytest.mark.slow
@pytest.mark.parametrize("faults", [["stall"], ["stall"] * 4, ["close"]], ids=["stall", "stalls", "close"])
def test_run_waits_on_a_port_with_and_without_tls(runs, any_server, tmp_path, faults):
    context, authority = tls.authority(tmp_path)
    with (
        Proxy(HOST, any_server.port, tls=context) as proxy,
        PortWithBoth(any_server.port, proxy.port, faults) as both,
    ):
        url = f"rediss://{tls.NAME}:{both.port}?ssl_ca_certs={authority}&socket_connect_timeout=2"
        status, out, err = runs.script("echo ran", "--url", url).result()
    assert (status, out) == (0, "ran\n") and "waiting for" in err


@pytest.mark.slow
def test_a_port_that_expects_tls(who, runs, secured):
    url = secured[0].replace("rediss:", "redis:")
    results = {2: who(url), 69: runs.script("echo ran", "--url", url, "--wait", "0.5").result()}
    for expected, (status, _, err) in results.items():
        assert status == expected and "use rediss://" in err


@pytest.mark.slow
@needs_twemproxy
def test_twemproxy_is_known_to_have_no_tls(who, runs, any_server):
    with running_twemproxy(any_server) as port:
        status, _, err = runs.script("echo ran", "--url", f"redis://{HOST}:{port}", "--wait", "0.5").result()
        assert status == 69 and "TLS" not in err
        status, _, err = who(f"redis://{HOST}:{port}/1")  # it disconnects on SELECT
        assert status == 2 and "TLS" not in err
        assert "does not use TLS" in who(f"rediss://{HOST}:{port}")[2]
