"""Input as people type it: an error names its cause, and never shows a password."""

import asyncio

import pytest
import running

from aioredlock_c import sync
from aioredlock_c.__main__ import main

runs = running.runs


@pytest.fixture
def invoke(capfd):
    def run(*arguments):
        try:
            status = main(list(arguments))
        except SystemExit as error:
            status = error.code
        return status, *capfd.readouterr()

    return run


@pytest.fixture
def offline(monkeypatch):
    """A misread URL could name any host, so no connection may be opened."""
    for name in ("open_connection", "open_unix_connection"):
        monkeypatch.setattr(asyncio, name, lambda *_, **__: pytest.fail("tried to connect"))
    monkeypatch.setattr("aioredlock_c._cli.run.wrapper.run", lambda *_: pytest.fail("accepted"))


CAUSES = {
    "quote": [
        '"redis://{}host"',
        "'rediss://{}host:6379/0'",
        " \u201credis://{}host\u201d",
        '\\"redis+sentinel://{}host/main\\"',
        'redis://{}host:6379"',
        'redis://{}host/0"',
    ],
    "brackets": [
        "redis://{}::1",
        "redis://{}::1:6379/0",
        "rediss://{}2001:db8:0:0:0:0:0:1:6379",
        "redis://{}fe80::1%eth0",
        "redis+sentinel://{}host,::1/main",
    ],
    "not expanded": [
        "redis://{}${{HOST}}:6379",
        "redis://{}$HOST",
        "redis://{}$(HOST)",
        "redis://{}${{HOST:-cache}}:6379",
        "redis://{}{{{{ host }}}}",
        "redis://{}host:${{PORT}}/0",
        "redis://{}host:%PORT%",
        "redis://{}host/${{DB}}",
        "redis+sentinel://{}a,${{HOST}}/main",
        "${{REDIS_URL}}",
    ],
    "from 1 to 65535": [
        "redis://{}host:70000",
        "redis://{}host:0",
        "redis://{}host:-1",
        "redis://{}host:63x9/1",
        "redis://{}[::1]:70000",
        "redis+sentinel://{}a:26379,b:70000/main",
    ],
    "before the service": ["redis+sentinel://{}a,b/0/main", "rediss+sentinel://{}a:26379/12/main/"],
    "several hosts": ["redis://{}a:7000,b:7000"],
    "without spaces": ["redis://{}my host:6379"],
}


@pytest.mark.parametrize("credentials", ["", "user:Zq$1@"])
@pytest.mark.parametrize(("cause", "url"), [(cause, url) for cause, urls in CAUSES.items() for url in urls])
def test_a_bad_url_gets_its_cause_and_no_advice_about_passwords(invoke, offline, cause, url, credentials):
    for command in ["who"], ["run", "job", "--", "true"]:
        status, out, err = invoke(command[0], "--url", url.format(credentials), *command[1:])
        assert (status, out) == (2, "") and err.startswith("--url: ") and cause in err
        assert "Zq" not in err and "password" not in err.lower()


@pytest.mark.parametrize("start", ["70000", "Zq$1", "Zq'1", "Zq,1", ":1"])
@pytest.mark.parametrize("url", ["redis://a:{}/Zq@host", "redis+sentinel://a:{}#Zq@host/main"])
def test_a_password_that_is_cut_in_two_is_not_taken_for_an_address(invoke, offline, url, start):
    status, _, err = invoke("who", "--url", url.format(start))
    assert status == 2 and "percent-encode" in err and start not in err and "Zq" not in err


@pytest.mark.parametrize(
    "line",
    ["--url URL who job", "--url=URL who", "--url URL run job -- true", "--url URL", "--json who --url URL"],
)
def test_an_option_before_the_command(invoke, offline, line):
    status, _, err = invoke(*line.replace("URL", "redis://:Zq1@host").split())
    option = line.replace("=", " ").split()[0]
    assert status == 2 and f"{option} stands before the command" in err and "Zq" not in err


@pytest.mark.parametrize("option", ["--help", "--version", "--vers"])
def test_the_options_of_the_program_itself(invoke, option):
    assert invoke(option)[0] == 0


@pytest.mark.parametrize("padded", ["{}\r", " {}", "{}\t", "{}\xa0", "\ufeff{}"], ids=ascii)
def test_a_name_with_surrounding_whitespace_is_kept_with_a_warning(invoke, any_server, key, padded):
    name, options = padded.format(key), ("--exact", "--url", any_server.url)
    with sync.Lock(any_server.admin(), key):
        for command in ["who"], ["release", "--force"]:
            status, out, err = invoke(*command, name, *options)
            assert (status, out) == (1, "nobody\n") and repr(name) in err and "whitespace" in err
    with sync.Lock(any_server.admin(), name):
        assert invoke("who", name, *options)[0] == 0
    assert invoke("who", f"{key} inside", *options) == (1, "nobody\n", "")


@pytest.mark.slow
def test_run_warns_of_whitespace_and_keeps_it(runs):
    command = ["sh", "-c", 'printf %s "$AIOREDLOCK_KEY"']
    status, out, err = runs.spawn([*running.RUN, f"{runs.key}\r", "--", *command]).result()
    assert (status, out) == (0, f"{runs.key}\r")
    assert err.startswith("aioredlock-c: warning: ") and err.count("\n") == 1 and "\r" not in err


def test_the_warning_about_whitespace_shows_no_url(invoke, any_server):
    _, out, err = invoke("who", '"redis://:hunter2@host"\r', "--url", any_server.url)
    assert "hunter2" not in out + err


def test_a_listing_without_stdout_keeps_its_status(invoke, any_server, key, monkeypatch):
    with sync.Lock(any_server.admin(), key), monkeypatch.context() as patch:
        patch.setattr("sys.stdout", None)  # as after `>&-`
        assert invoke("who", "--match", key, "--url", any_server.url)[0] == 0
