"""docs/operations/outages.md gives the timeouts and retry budgets that locks take from the installed clients."""

import asyncio
import importlib
import re

import pytest
from support.pages import Page

from aioredlock_c._queries import queries
from aioredlock_c._queries.request import RETRY_TIMEOUT
from aioredlock_c._transport.detect import pool_for, route_of

PAGE = Page("docs/operations/outages.md")
HOST, PORT = "127.0.0.1", 1  # nothing connects
URL = f"redis://{HOST}:{PORT}"
MODULES = ["redis", "redis.asyncio", "valkey", "valkey.asyncio"]


def route_for(client):
    return route_of(client, pool_for(client, "nightly", None))


def library_of(module_name):
    """Return the library's name, its major version, and the name of its client class."""
    name = module_name.partition(".")[0]
    return name, pytest.importorskip(name).__version__.partition(".")[0], name.title()


def seconds_under(anchor):
    return {float(figure) for figure in re.findall(r"(\d[\d.]*)\s+second", PAGE.text_under(anchor))}


def documented_budgets(name, major):
    for versions, *cells in PAGE.table("Library"):
        if {f"{name}-py", major} <= set(re.findall(r"[\w-]+", versions)):
            return [float(cell.removesuffix(" s")) for cell in cells]
    raise AssertionError(f"docs/operations/outages.md has no row for {name}-py {major}")


@pytest.mark.parametrize("module_name", MODULES)
def test_default_timeouts_and_retry_budgets(module_name):
    name, major, class_name = library_of(module_name)
    module = importlib.import_module(module_name)

    async def main():
        clients = [
            getattr(module, class_name)(host=HOST, port=PORT),
            getattr(module, class_name).from_url(URL),
            module.Sentinel([(HOST, PORT)]).master_for("main"),
        ]
        if module_name.endswith("asyncio"):  # a synchronous cluster client connects in its constructor
            clients.append(getattr(module, f"{class_name}Cluster").from_url(URL))
        return [route_for(client) for client in clients]

    routes = asyncio.run(main())
    assert [round(route.retry_budget, 1) for route in routes] == documented_budgets(name, major)[
        : len(routes)
    ]
    assert {(route.reply_timeout, route.connect_timeout) for route in routes} == {(5, 5 + 5 / 2)}
    assert 5 in seconds_under("client-timeouts-and-retries")


@pytest.mark.parametrize("module_name", MODULES)
def test_the_connect_timeout_follows_socket_timeout_only_before_redis_py_8(module_name):
    name, major, class_name = library_of(module_name)
    from_url = getattr(importlib.import_module(module_name), class_name).from_url

    def timeouts(**arguments):
        route = route_for(from_url(URL, **arguments))
        return route.reply_timeout, route.connect_timeout - route.reply_timeout / 2

    assert timeouts(socket_timeout=1) == (1, 5 if name == "redis" and int(major) >= 8 else 1)
    assert timeouts(socket_timeout=1, socket_connect_timeout=2) == (1, 2)
    assert timeouts(socket_timeout=1, socket_connect_timeout=None) == (1, 1)
    assert timeouts(socket_timeout=None, socket_connect_timeout=None) == (5, 5)


def test_the_limits_of_commands_that_use_the_pool():
    assert seconds_under("commands-that-use-the-clients-pool") == {queries.QUERY_TIMEOUT, RETRY_TIMEOUT}
