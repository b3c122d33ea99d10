"""At each point where the garbage collector can run, it closes a task that holds a live or an expired lock.

The end of that task's block then calls the session, which may be in the middle of a read or a write. No taken lock may
be granted, nothing may crash or hang, and the client must work afterwards. collection_worker.py has the scenarios and
those checks. A use of freed memory shows reliably only under the sanitizers.

The slow tests draw a sample of the points. With AIOREDLOCK_TEST_STRIDE=1, they use all of them.
"""

from __future__ import annotations

import itertools
import json
import os

import pytest
from session.collection_worker import FORGOTTEN, HASH_TAG, LOCK_TYPES, SCENARIOS
from support import fixtures, programs, tls
from support.clusters import call
from support.protected import replicated

pytestmark = pytest.mark.portable
own_server, cluster = fixtures.own_server, fixtures.cluster

STRIDE = int(os.environ.get("AIOREDLOCK_TEST_STRIDE", "199"))  # a sample has about one of so many points


def sweep(server, cases, **options):
    """Run the cases in a child process, and check that it has reached points and found no fault."""
    arguments = {"cases": list(cases), "port": server.port, "url": server.url, **options}
    # The child limits the time of each run. In development mode, most points would be in asyncio's tracebacks.
    source = "from session.collection_worker import main; main()"
    with programs.start(source, json.dumps(arguments), flags=()) as child:
        output, errors = child.communicate()
    lines = output.splitlines()
    titles = [line for line in lines if line.startswith("Case")]
    points = [line for line in lines if line.startswith("Point")]
    # After a report of the sanitizers, the exit status is 0.
    assert (child.returncode, lines[-1:]) == (0, ["Done"]), "\n".join([*titles[-1:], *lines[-1:], errors])
    print(f"{len(points)} points in {len(titles)} cases")
    assert len(points) > len(titles) / 2  # a sample may have no point in a short scenario


def sample(server, lock_types, **options):
    sweep(server, itertools.product(lock_types, SCENARIOS, FORGOTTEN), stride=STRIDE, **options)


@pytest.mark.mutual_exclusion
def test_a_collection_at_each_point_of_a_write(own_server):
    sweep(own_server, itertools.product(["lock", "write"], ["pipelined"], ["expired"]), functions=["write"])


@pytest.mark.mutual_exclusion
def test_a_collection_at_each_point_of_a_read(own_server):
    # This method of asyncio's transport passes the replies to the extension, which then delivers its events.
    sweep(own_server, [("read", "uncontended", "live")], functions=["_read_ready__get_buffer"])


def test_a_collection_while_a_global_lock_is_held(own_server):
    sweep(own_server, itertools.product(LOCK_TYPES, ["unrelated_wait"], ["live"]), functions=["_get_loop"])


@pytest.mark.slow
@pytest.mark.seeded
@pytest.mark.parametrize("lock_type", LOCK_TYPES)
def test_collections_in_every_scenario(own_server, lock_type):
    sample(own_server, [lock_type])


@pytest.mark.slow
@pytest.mark.seeded
def test_collections_with_tls(own_server, tmp_path, monkeypatch):
    proxy, authority = tls.relay(*own_server.address, tmp_path)
    # Each new connection would otherwise load all of the system's certificates, which is slow.
    monkeypatch.setenv("SSL_CERT_FILE", str(authority))
    with proxy:
        sample(own_server, ["lock"], url=f"rediss://{tls.NAME}:{proxy.port}?ssl_ca_certs={authority}")


@pytest.mark.slow
@pytest.mark.seeded
def test_collections_on_a_cluster(cluster):
    node = cluster.owner(call(cluster.primaries[0], "CLUSTER KEYSLOT", HASH_TAG))
    sample(node, ["lock"], is_cluster=True)


@pytest.mark.slow
@pytest.mark.seeded
def test_collections_with_protection(any_server):
    with replicated(any_server.kind) as (primary, _):
        sample(primary, ["lock"], is_protected=True)
