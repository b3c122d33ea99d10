"""Applications that pass a `LocalProxy` of their client. Each application is a tenant with a database of its own."""

import asyncio
import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import flask
import pytest
import quart
import redis
import redis.asyncio
from contract.subjects import TASKS, THREADS
from support.client_kinds import close
from support.exclusion import assert_exclusive
from support.waiting import HANG_TIMEOUT
from werkzeug.local import LocalProxy

from aioredlock_c import aclose, stats

pytestmark = pytest.mark.mutual_exclusion
DATABASES, REQUESTS = (1, 2), 16  # more requests for each tenant than any semaphore has permits


class Tenant:
    """Counts the requests that are inside their blocks."""

    def __init__(self, framework, client, subject):
        self.app, self.client = framework(__name__), client
        self.app.extensions["redis"] = client
        self.app.testing = True
        self._limit = REQUESTS if subject.kind == "read" else subject.limit
        self._inside, self._mutex = 0, threading.Lock()

    @contextlib.contextmanager
    def visit(self):
        with self._mutex:
            self._inside += 1
            assert_exclusive(self._inside <= self._limit)
        yield
        with self._mutex:
            self._inside -= 1


def lock_factory(subject, proxy, key):
    """Return a function for a view to call. The decorator is applied now, outside any context."""
    if subject.is_decorator:
        decorated = subject.create(lambda: proxy, key, blocking_timeout=HANG_TIMEOUT)
        return lambda: decorated
    return lambda: subject.create(proxy, key, blocking_timeout=HANG_TIMEOUT)


@pytest.mark.parametrize("subject", THREADS, ids=str)
def test_concurrent_requests_of_flask(any_server, key, subject):
    new_lock = lock_factory(subject, LocalProxy(lambda: flask.current_app.extensions["redis"]), key)

    def serve(database):
        tenant = Tenant(flask.Flask, redis.Redis(port=any_server.port, db=database), subject)

        def work(_):
            with tenant.visit():
                time.sleep(0.005)  # lets the other requests contend
            return "done"

        tenant.app.add_url_rule("/", "work", lambda: subject.call(new_lock(), work))
        return tenant

    tenants = [serve(database) for database in DATABASES]
    with ThreadPoolExecutor(len(tenants) * REQUESTS) as pool:
        texts = pool.map(lambda tenant: tenant.app.test_client().get("/").text, tenants * REQUESTS)
        assert set(texts) == {"done"}
    for tenant in tenants:
        assert stats(tenant.client)["released"] == REQUESTS
        tenant.client.close()


@pytest.mark.parametrize("subject", TASKS, ids=str)
def test_concurrent_requests_of_quart(any_server, key, subject):
    new_lock = lock_factory(subject, LocalProxy(lambda: quart.current_app.extensions["redis"]), key)

    def serve(database):
        tenant = Tenant(quart.Quart, redis.asyncio.Redis(port=any_server.port, db=database), subject)

        async def work(_):
            with tenant.visit():
                await asyncio.sleep(0.005)  # lets the other requests contend
            return "done"

        @tenant.app.get("/")
        async def view():
            return await subject.acall(new_lock(), work)

        return tenant

    async def main():
        tenants = [serve(database) for database in DATABASES]
        responses = await asyncio.gather(
            *(tenant.app.test_client().get("/") for tenant in tenants * REQUESTS)
        )
        assert {await response.get_data(as_text=True) for response in responses} == {"done"}
        for tenant in tenants:
            assert stats(tenant.client)["released"] == REQUESTS
            await aclose(tenant.client)
            await close(tenant.client)

    asyncio.run(main())
