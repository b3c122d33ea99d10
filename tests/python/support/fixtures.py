"""Fixtures with private servers. A module that needs one assigns it: `cluster = fixtures.cluster`."""

import sys
from contextlib import closing

import pytest

from support.clusters import running_cluster
from support.recipes import Programs
from support.servers import running_server

needs_cancel = pytest.mark.skipif(sys.version_info < (3, 11), reason='on_lost="cancel" needs Python 3.11')


@pytest.fixture
def own_server(any_server):
    """A server for one test."""
    with running_server(any_server.kind) as server:
        yield server


@pytest.fixture
def programs(own_server, tmp_path):
    """Starts the recipes of the manual on `own_server`, because they use fixed key names."""
    with closing(Programs(tmp_path, own_server.url)) as programs:
        yield programs


@pytest.fixture(scope="module")
def module_server(any_server):
    """A server for the tests of one module."""
    with running_server(any_server.kind) as server:
        yield server


@pytest.fixture(scope="module")
def cluster(any_server):
    """A cluster without automatic failovers, for the tests of one module."""
    with running_cluster(any_server.kind) as running:
        running.tolerate_stalls()
        yield running
