"""Keeps what a client logs in with out of every text: servers and proxies repeat what they do not understand."""

from __future__ import annotations

import itertools
import re
from collections.abc import Sequence

from .errors import chain, retold

CUT = 8  # characters: the beginning of a password is hidden, too, where it has so many

# A password that is found in these words may stand in any message: it is hidden only where a command is repeated.
_ORDINARY = """
err unknown command auth hello with args beginning with: client sent auth, but no password is set. auth <password>
called without any password configured for the default user. are you sure your configuration is correct? wrongpass
invalid username-password pair or user is disabled. noauth authentication required. denied redis is running in protected
mode because protected mode is enabled. valkey server lock connection error connecting to localhost closed by refused
reset timeout reading writing from socket max number of clients reached loading dataset in memory busy script readonly
read only replica noreplicas not enough good replicas misconf rdb snapshot oom noperm permissions access keys
clusterdown the cluster is down hash slot moved ask master primary sentinel node host name port database index syntax
"""
_REPEATED = re.compile(
    r"(\bAUTH\b.*beginning with:|beginning with:(?=.*\bAUTH\b)).*", re.IGNORECASE | re.DOTALL
)


def hide(text: str, login: Sequence[str]) -> str:
    """The text without what is repeated of a login: a user name and a password, or that alone. From the password on
    nothing is left."""
    text = _REPEATED.sub(r"\1 ***", text)
    if not any(login[-1:]):
        return text
    password, folded = login[-1].casefold(), text.casefold()
    length = min(len(password), CUT)
    while length < len(password) and password[:length] in _ORDINARY:
        length += 1
    said = f"({re.escape(password[:length])})"
    if password.isdigit() or password[:length] in _ORDINARY:
        said = rf"(?:\bauth (?:\S+ )?|['\"`]){said}(?!\w)"
    found = re.search(said, folded)
    if found is None:
        return text
    shown = text if len(text) == len(folded) else folded  # as that of a sharp s
    return f"{shown[: found.start(1)]}***"


def hidden(error: Exception, login: Sequence[str], handled: BaseException | None = None) -> Exception:
    """Return the error, or a copy of it whose message shows no credentials.

    Tracebacks are dropped, because their local variables hold credentials. Clearing the frames instead would end a
    running task of the client that has passed the error on.

    Args:
        error: the exception that the client raised.
        login: the user name and the password, or the password alone.
        handled: the exception that the application was handling before the failed call. Python chains it to `error`,
            but it belongs to the application and keeps its traceback.
    """
    chained = [error, *itertools.takewhile(lambda each: each is not handled, list(chain(error))[1:])]
    for each in chained if any(login) else ():
        each.__traceback__ = None
    said = [str(each) for each in chained]
    shown = [hide(text, login) for text in said]
    return error if shown == said else retold(error, shown[0])
