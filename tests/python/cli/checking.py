"""Run `check`, for its tests."""

import io
import json
from contextlib import redirect_stderr, redirect_stdout

from support.clusters import call
from support.servers import HOST

from aioredlock_c.__main__ import main

PASSWORD = "sesame-42"
ALL = "~* &* +@all"


class Report:
    def __init__(self, findings):
        self.findings = findings
        self.problems = {each["check"]: each["status"] for each in findings if each["status"] != "ok"}

    def __getitem__(self, check):
        return next(each for each in self.findings if each["check"] == check)


def check(url, *name):
    """Run `check` and return its report, after asserting the invariants of all reports."""
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        status = main(["check", *name, "--json", "--url", url])
    findings = json.loads(out.getvalue())
    assert not err.getvalue() and PASSWORD not in out.getvalue()
    assert status == any(each["status"] in ("fail", "unknown") for each in findings)
    assert all(bool(each["remedy"]) == (each["status"] != "ok") for each in findings)
    return Report(findings)


def user_url(server, rules):
    call(server, "ACL SETUSER", "app", "reset", "on", f">{PASSWORD}", "resetchannels", *rules.split())
    return f"redis://app:{PASSWORD}@{HOST}:{server.port}"
