"""The applications and dependencies of docs/recipes/fastapi.md. test_fastapi_database.py has those with a database."""

import asyncio
import contextlib
import re
import signal
import types

import httpx
import pytest
import redis
from support import fixtures, pages
from support.exclusion import assert_exclusive
from support.fixtures import needs_cancel
from support.proxied import proxy_before
from support.servers import HOST
from support.waiting import aeventually, eventually

from aioredlock_c import Lock
from aioredlock_c.holders import Holders

own_server, programs = fixtures.own_server, fixtures.programs


@contextlib.asynccontextmanager
async def http_client(module):
    """Yield an HTTP client of the module's application, and close the module's Redis client after the block."""
    transport = httpx.ASGITransport(module.app)
    async with module.redis, httpx.AsyncClient(transport=transport, base_url="http://test") as http:
        yield http


class Work:
    """Replaces the `asyncio.sleep()` that stands for the work of an endpoint, so that the test decides when it ends."""

    def __init__(self, *modules):
        self._running = []
        for module in modules:
            module.asyncio = types.SimpleNamespace(sleep=self._work)
            module.range = lambda count: [0]  # one step

    async def _work(self, seconds):
        self._running.append(asyncio.Event())
        await self._running[-1].wait()

    async def start(self, request):
        """Return the task of a request as soon as the request is at work."""
        before, task = len(self._running), asyncio.create_task(request)
        await aeventually(lambda: len(self._running) > before or task.done(), 60)
        assert not task.done(), task.result()
        return task

    def finish(self):
        while self._running:
            self._running.pop().set()


async def check_503_after_a_loss_and_in_an_outage(server, client, work, post, name):
    """`post()` sends a request that holds the lock `name`. This stops the server."""
    lost = await work.start(post())
    holders = Holders(client)  # it notifies the holder, so the test does not wait for the next renewal
    assert [await holders.release(held) async for held in holders.of(name)] == [True]
    assert (await lost).status_code == 503

    server.stop()
    assert (await post()).status_code == 503


# ---- endpoints ----


@pytest.mark.slow
@pytest.mark.mutual_exclusion
@needs_cancel
def test_each_tenant_has_its_own_limit_across_workers(run, own_server):
    modules = [pages.imported("tenants.py", own_server.url) for _ in range(2)]
    work = Work(*modules)

    async def main():
        async with http_client(modules[0]) as first, http_client(modules[1]) as second:
            workers, requests = (first, second), []
            for tenant, limit in modules[0].LIMITS.items():
                path = f"/tenants/{tenant}/exports"
                requests += [await work.start(workers[number % 2].post(path)) for number in range(limit)]
                for worker in workers:
                    response = await worker.post(path)
                    assert (response.status_code, response.headers["Retry-After"]) == (429, "1")
            work.finish()
            assert [(await request).json() for request in requests] == [{"export": "done"}] * 7

            again = await work.start(first.post("/tenants/acme/exports"))
            work.finish()
            assert (await again).status_code == 200

    run(main)


@pytest.mark.slow
@needs_cancel
def test_an_export_answers_403_for_an_unknown_tenant_and_503_after_a_loss_or_in_an_outage(run, own_server):
    module = pages.imported("tenants.py", own_server.url)
    work = Work(module)

    async def main():
        async with http_client(module) as http:
            assert (await http.post("/tenants/unknown/exports")).status_code == 403

            await check_503_after_a_loss_and_in_an_outage(
                own_server, module.redis, work, lambda: http.post("/tenants/acme/exports"), "lock:export:acme"
            )

    run(main)


# ---- the leader ----

# The recipe with another lease. The next round of its work fails if the file "fail" exists.
LEADER_APP = """
import contextlib, functools, os
import aioredlock_c
aioredlock_c.run_as_leader = functools.partial(aioredlock_c.run_as_leader, lease={lease})
import leader_app
from leader_app import app

def work(text, flush):
    with contextlib.suppress(FileNotFoundError):
        os.remove("fail")
        raise RuntimeError("the work has failed")
    print(text, flush=flush)

leader_app.print = work
"""


class Worker:
    """A uvicorn process that serves LEADER_APP."""

    def __init__(self, programs, http):
        self._http = http
        command = f"-m uvicorn patched_leader_app:app --host {HOST} --port 0 --no-access-log"
        self.program = programs.python(*command.split())

    def url(self):
        match = re.search(r"running on (http://\S+) ", self.program.output)
        return match and match[1]

    def is_leader(self):
        response = self._http.get(f"{self.url()}/health")
        assert response.status_code == 200
        return response.json()["leader"]

    def terminate(self):
        self.program.process.send_signal(signal.SIGTERM)
        self.program.wait()
        assert "Application shutdown complete" in self.program.output


@pytest.fixture
def start_workers(programs, tmp_path):
    def start(lease):
        (tmp_path / "patched_leader_app.py").write_text(LEADER_APP.format(lease=lease))
        workers = [Worker(programs, http) for _ in range(2)]
        eventually(lambda: all(worker.url() for worker in workers), 90)
        return workers

    with httpx.Client(timeout=60, trust_env=False) as http:
        yield start


def wait_for_leaders(workers, count):
    eventually(lambda: sum(worker.is_leader() for worker in workers) == count, 60)


@pytest.mark.slow
@pytest.mark.mutual_exclusion
@needs_cancel
def test_one_worker_leads_until_its_work_fails_or_it_gets_sigterm(own_server, start_workers, tmp_path):
    """The lease outlasts the test, so only a release can make the other worker the leader."""
    admin = own_server.admin()
    workers = start_workers(lease=600)

    def wait_for_a_waiter():
        eventually(lambda: admin.type("lock:leader:arl-queue") == "list", 60)

    wait_for_a_waiter()
    eventually(lambda: any("leading" in worker.program.lines for worker in workers), 60)
    second, first = sorted(workers, key=Worker.is_leader)
    assert first.is_leader()
    assert_exclusive(not second.is_leader() and "leading" not in second.program.lines)

    (tmp_path / "fail").touch()
    eventually(lambda: "leading" in second.program.lines, 60)
    assert_exclusive(not first.is_leader())
    wait_for_a_waiter()
    assert "RuntimeError: the work has failed" in first.program.lines

    assert second.is_leader() and admin.ttl("lock:leader") > 300
    second.terminate()
    eventually(first.is_leader, 60)
    first.terminate()
    assert not admin.exists("lock:leader")


@pytest.mark.slow
@needs_cancel
def test_workers_stay_healthy_and_elect_a_leader_after_a_loss_and_an_outage(
    own_server, programs, start_workers
):
    with proxy_before(own_server) as proxy:
        programs.use_server(proxy.url)
        workers = start_workers(lease=4)  # four times the argument of ensure_held()

        def losses():
            return sum(worker.program.output.count("was lost") for worker in workers)

        wait_for_leaders(workers, 1)
        before = losses()
        eventually(lambda: own_server.admin().delete("lock:leader"), 60)
        eventually(lambda: losses() > before, 60)
        wait_for_leaders(workers, 1)

        proxy.refuse()
        proxy.cut()
        wait_for_leaders(workers, 0)
        proxy.accept()
        wait_for_leaders(workers, 1)

        proxy.refuse()
        proxy.cut()
        wait_for_leaders(workers, 0)
        for worker in workers:
            worker.terminate()


# ---- dependencies ----


@pytest.mark.slow
def test_a_def_dependency_holds_its_lock_during_the_endpoint(run, own_server):
    fastapi = pytest.importorskip("fastapi")
    (example,) = (block.code for block in pages.snippets() if block.anchor == "in-a-def-dependency")
    admin, app = own_server.admin(), fastapi.FastAPI()

    async def main(client):
        with redis.Redis.from_url(own_server.url) as sync_client:
            names = {"sync_redis": sync_client}
            exec(pages.redirected(example, own_server.url), names)
            held = fastapi.Depends(names["account_lock"])

            @app.get("/accounts/{account_id}")
            async def endpoint(lock=held):
                lock.ensure_held()
                return admin.keys("lock:*")

            async with http_client(types.SimpleNamespace(app=app, redis=client)) as http:
                assert (await http.get("/accounts/17")).json() == ["lock:account:17"]
            assert not admin.keys("lock:*")

    run(main, own_server)


@pytest.mark.slow
@needs_cancel
def test_a_dependency_with_function_scope_turns_a_loss_into_503(own_server):
    """Whether the loss cancels the endpoint, or only the release finds it. Other errors propagate."""
    fastapi = pytest.importorskip("fastapi")

    async def main(module):
        async def report_lock():
            async with Lock(module.redis, "lock:report", on_lost="cancel") as lock:
                yield lock

        held = fastapi.Depends(report_lock, scope="function")

        async def endless(lock=held):
            own_server.admin().delete("lock:report")
            await lock.owned()  # finds the loss before the next renewal would
            await asyncio.Event().wait()

        async def unaware(lock=held):
            own_server.admin().delete("lock:report")

        async def broken(lock=held):
            raise KeyError("of the endpoint")

        for endpoint in (endless, unaware, broken):
            module.app.post(f"/{endpoint.__name__}")(endpoint)
        async with http_client(module) as http:
            assert (await asyncio.wait_for(http.post("/endless"), 30)).status_code == 503
            assert (await http.post("/unaware")).status_code == 503
            with pytest.raises(KeyError, match="of the endpoint"):
                await http.post("/broken")
            assert not own_server.admin().exists("lock:report")

    asyncio.run(main(pages.imported("fastapi_lock.py", own_server.url)))
