"""The usage errors of `run` name the argument and never show a password."""

import sys

import pytest

from aioredlock_c.__main__ import main
from aioredlock_c._cli.parser import parse

SECRET_URL = "redis://:Zq1@127.0.0.1:1"


@pytest.fixture(autouse=True)
def _no_process_is_started(monkeypatch):
    monkeypatch.setenv("AIOREDLOCK_URL", SECRET_URL)
    monkeypatch.setattr("aioredlock_c._cli.run.wrapper.run", lambda *_: pytest.fail("accepted"))


@pytest.fixture
def refusal(capsys):
    def refuse(*arguments):
        with pytest.raises(SystemExit, match="^2$"):
            main(["run", *arguments])
        out, err = capsys.readouterr()
        assert out == "" and "Zq" not in err
        return err.splitlines()[-1]

    return refuse


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("job", "COMMAND is missing"),
        ("job --", "COMMAND is missing"),
        ("job mysql -pZq1", "-- is missing"),
        ("job pg_dump -h db", "-- is missing"),
        ("job df -h", "-- is missing"),
        ("job ls --help", "-- is missing"),
        ("job ls -h -- file", "unrecognized arguments"),
        ("job head -n 5", "-- is missing"),
        ("-n job true", "--wait 0"),
        ("-xn job -- true", "--wait 0"),
        ("-w 5 job true", "--wait 5"),
        ("job -w5 -- true", "--wait 5"),
        ("job --timeout=5 -- true", "--wait 5"),
        ("job --at_most 5 -- true", "unrecognized arguments: --at_most ***"),
        ("-- true", "required: NAME"),
        ("job Zq1 -- true", "unrecognized arguments: ***"),
        ("job --password=Zq1 -- true", "unrecognized arguments: --password"),
        ("job --at=Zq1 -- true", "ambiguous option"),
        (f"{SECRET_URL} -- true", "pass the server with --url"),
        (f"{SECRET_URL} --url {SECRET_URL} -- true", "pass the server with --url"),
        ("job --url redis://:Zq1#Zq2@127.0.0.1:1 -- true", "--url: expected redis://"),
        ("job --wait -1 -- true", "--wait: expected a duration from 0 to"),
        ("job --wait nan -- true", "--wait: expected"),
        ("job --at-most 49ms -- true", "--at-most: expected a duration from 0.05 to"),
        ("job --at-most 99999d -- true", "--at-most: expected a duration"),
        ("job --at-most 0 -- true", "from 0.05 to 1,000,000,000"),
        ("job --at-least inf -- true", "--at-least: expected"),
        ("job --lease 0.9 -- true", "--lease: expected a duration from 1 to"),
        (f"job --lease {SECRET_URL} -- true", "--lease: expected"),
        ("job --replicas 1 --grace 0.5 -- true", "--grace: expected"),
        ("job --replicas 1.5 -- true", "--replicas: expected an integer from 0 to 1,000"),
        ("job --limit 0 -- true", "--limit: expected an integer from 1"),
        ("job --busy-status 256 -- true", "--busy-status: expected an integer from 0 to 255"),
        ("job --limit 2 --at-least 5 -- true", "--limit and --at-least cannot be combined"),
        ("job --grace 5 -- true", "add --replicas"),
    ],
)
def test_usage_errors(refusal, line, message):
    assert message in refusal(*line.split())


@pytest.mark.parametrize("name", ["", "\udcff", "x" * 70_000], ids=["empty", "not UTF-8", "long"])
def test_a_bad_name(refusal, name):
    assert "error: NAME " in refusal(name, "--", "true")


@pytest.mark.parametrize("line", ["-h", "--help", "job -h", "job --wait 5 --help", "job -h -- true"])
def test_help(capsys, line):
    with pytest.raises(SystemExit, match="^0$"):
        main(["run", *line.split()])
    assert "--busy-status" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("ending", "message"),
    [
        *((path, "the database") for path in ("/db1", "/1/2", "/-1", "/Zq1")),
        ("?ssl_ca_certs=/no/file", "'ssl_ca_certs': cannot read '/no/file'"),
        ("?ssl_certfile=/no/file&ssl_keyfile=/dev/null", "'ssl_certfile': cannot read '/no/file'"),
        ("?ssl_certfile=/dev/null&ssl_keyfile=/no/file", "'ssl_keyfile': cannot read '/no/file'"),
        ("?ssl_ca_certs=/etc/hosts", "that it is PEM"),
        ("?ssl_ca_certs=a%00b", "'ssl_ca_certs': cannot read"),
        ("?ssl_ca_certs=/", "'ssl_ca_certs': cannot read"),
        ("?ssl_certfile=/dev/null&password=Zq1&ssl_keyfile=Zq2", "'ssl_keyfile': cannot read"),
    ],
)
@pytest.mark.parametrize("server_url", ["rediss://127.0.0.1:1", "rediss+sentinel://127.0.0.1:1/main"])
def test_a_bad_database_or_tls_file_is_named(refusal, server_url, ending, message):
    assert message in refusal("job", "--url", server_url + ending, "--", "true")


def test_an_empty_command(refusal):
    assert "COMMAND is missing or empty" in refusal("job", "--", "")


def test_there_is_no_default_server(refusal, monkeypatch):
    monkeypatch.setenv("AIOREDLOCK_URL", "")
    assert "pass --url or set AIOREDLOCK_URL" in refusal("job", "--", "true")
    monkeypatch.delenv("AIOREDLOCK_URL")
    assert "pass --url or set AIOREDLOCK_URL" in refusal("job", "--", "true")


def test_a_bad_url_in_the_environment(refusal, monkeypatch):
    monkeypatch.setenv("AIOREDLOCK_URL", "redis://:Zq1/Zq2@127.0.0.1:1")
    assert refusal("job", "--", "true").startswith("AIOREDLOCK_URL: ")


def test_windows_is_refused(refusal, monkeypatch):
    monkeypatch.setenv("NO_COLOR", "1")  # argparse would ask the console of Windows about colours
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        message = refusal("job", "--", "true")
    assert "not available on Windows" in message


@pytest.mark.parametrize(
    ("line", "wait"), [("", None), ("--wait 0", 0), ("--at-least 5", 0), ("--at-least 5 --wait 3", 3)]
)
def test_the_wait(line, wait):
    assert parse(["run", "job", *line.split(), "--", "true"]).run.wait == wait


@pytest.mark.parametrize(
    ("line", "lease"),
    [("", 10), ("--lease 60", 60), ("--lease 60 --replicas 0", 10), ("--lease 4 --replicas 1 --grace 8", 4)],
)
def test_the_signals_follow_the_shorter_of_lease_and_grace(line, lease):
    options = parse(["run", "job", *line.split(), "--", "true"]).run
    assert (options.reserve, options.kill_delay) == pytest.approx((lease / 4, lease / 5))


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        *{"30s": 30, "5m": 300, "1h30m": 5400, "1500ms": 1.5, "1d": 86400, "1d2h3m4s5ms": 93784.005}.items(),
        *{"1.5h": 5400, ".5m": 30, "90m": 5400, "2 h 5 min": 7500, "1m500ms": 60.5, "5m\r": 300}.items(),
        *{"90": 90, "1.5": 1.5, "1e3": 1000, "1_000": 1000, " 5 ": 5, "+5": 5}.items(),
    ],
)
@pytest.mark.parametrize("option", ["wait", "at-least", "at-most", "lease", "grace"])
def test_a_duration_may_have_units(option, text, seconds):
    options = parse(["run", "job", "--replicas", "0", f"--{option}", text, "--", "true"]).run
    assert getattr(options, option.replace("-", "_")) == seconds


@pytest.mark.parametrize("text", ["1,5", "1,5s", "", "s", "1h30", "30m1h", "5m5m", "5M", "1w", "1:30", "-5s"])
def test_an_ambiguous_duration_is_refused(refusal, text):
    assert "--wait: expected a duration" in refusal("job", f"--wait={text}", "--", "true")
