"""The deposits of docs/recipes/fastapi.md on SQLite, and the mistakes that the page warns of."""

import asyncio
import contextlib
import re
import sqlite3
import types
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from support import fixtures, pages
from support.servers import HOST
from support.waiting import HANG_TIMEOUT, aeventually, eventually

from aioredlock_c import Lock, stats
from aioredlock_c.holders import Holders

own_server, programs = fixtures.own_server, fixtures.programs

pytestmark = [pytest.mark.slow, fixtures.needs_cancel]

KEY = "lock:account:1"
FORMS = ["deposits", "decorated", "lock_first", "lock_last", "refreshing"]
PATIENT = ("blocking_timeout=5", "blocking_timeout=60")

# The other forms that the page advises, and a wrong one. Their authentication loads the row too.
MORE_ENDPOINTS = """
from fastapi import HTTPException
from aioredlock_c import locked

async def authenticate(account_id: int, session: Session):
    return await session.get_one(Account, account_id)

async def add(session, account_id, amount):
    account = await session.get_one(Account, account_id, populate_existing=True)
    account.balance += amount
    return account

user, held = Depends(authenticate), Depends(account_lock, scope="function")
app.post("/deposits/{account_id}", dependencies=[user])(deposit)

@locked(redis, "lock:account:{account_id}", blocking_timeout=5, on_lost="cancel")
async def add_and_commit(session, account_id, amount):
    async with session.begin():
        await add(session, account_id, amount)

@app.post("/decorated/{account_id}", dependencies=[user])
async def decorated(account_id: int, amount: int, session: Session):
    await session.commit()
    await add_and_commit(session, account_id, amount)

@app.post("/lock_first/{account_id}", dependencies=[held, user])
@app.post("/lock_last/{account_id}", dependencies=[user, held])
async def with_dependency(account_id: int, amount: int, session: Session):
    await add(session, account_id, amount)

@app.post("/refreshing/{account_id}", dependencies=[user])
async def refreshing(account_id: int, amount: int, session: Session, lock=held):
    account = await add(session, account_id, amount)
    await session.flush()
    lock.ensure_held(2)
    await session.commit()
    await session.refresh(account)

async def always_commit(session: Session):  # as a middleware does, which sees a refusal only as a response
    try:
        yield
    finally:
        await session.commit()

@app.post("/refused/{account_id}", dependencies=[Depends(always_commit), held])
async def refused(account_id: int, amount: int, session: Session):
    await add(session, account_id, amount)
    raise HTTPException(400)

async def committing_session(session: Session):
    yield session
    await session.commit()

@app.post("/late_commit/{account_id}", dependencies=[user])
async def late_commit(account_id: int, amount: int, session=Depends(committing_session)):
    async with Lock(redis, f"lock:account:{account_id}"):
        await add(session, account_id, amount)
"""


def application(server, *changes):
    """Return the source of the application, with each (old, new) replaced."""
    (dependency,) = (block for block in pages.snippets() if block.anchor == "hold-a-lock-in-a-dependency")
    source = pages.files()["fastapi_lock.py"].code + dependency.code + MORE_ENDPOINTS
    for old, new in changes:
        assert old in source
        source = source.replace(old, new)
    return pages.redirected(source, server.url)


@pytest.fixture(autouse=True)
def database(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with contextlib.closing(sqlite3.connect("bank.db", isolation_level=None)) as connection:
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("CREATE TABLE account AS SELECT 1 AS id, 0 AS balance")
        yield connection


def balance(database):
    return database.execute("SELECT balance FROM account").fetchall()[0][0]


def has_waiter(server):
    return server.admin().type(f"{KEY}:arl-queue") == "list"


@contextlib.asynccontextmanager
async def worker(server, *changes):
    """Yield a copy of the application with its own connections. Its `post(form)` starts a deposit of 1."""
    module = types.ModuleType("bank")
    exec(application(server, *changes), vars(module))
    transport = httpx.ASGITransport(module.app, raise_app_exceptions=False)
    try:
        async with module.redis, httpx.AsyncClient(transport=transport, base_url="http://test") as http:
            module.post = lambda form: asyncio.create_task(http.post(f"/{form}/1?amount=1"))
            yield module
    finally:
        await module.engine.dispose()


async def post_until_write(module, form):
    """Start a deposit, and pause it between its read and its write. Return its task and a function to resume it."""
    from sqlalchemy import event, util

    paused, resumed = asyncio.Event(), asyncio.Event()

    @event.listens_for(module.Account, "before_update")
    def pause(*_):
        paused.set()
        util.await_only(resumed.wait())

    request = module.post(form)
    await aeventually(paused.is_set, HANG_TIMEOUT)
    return request, resumed.set


@pytest.mark.mutual_exclusion
def test_two_processes_lose_no_deposit(own_server, programs, database, tmp_path):
    """Each process gets more requests at once than its pool has database connections."""
    (tmp_path / "bank.py").write_text(application(own_server, PATIENT))
    workers = [programs.python("-m", "uvicorn", "bank:app", "--host", HOST, "--port=0") for _ in range(2)]

    def urls():
        return re.findall(r"running on (http://\S+) ", "".join(each.output for each in workers))

    eventually(lambda: len(urls()) == 2, 90)
    paths = ["accounts/1/deposits", *(f"{form}/1" for form in FORMS)]
    requests = [f"{url}/{path}?amount=1" for path in paths for url in urls() * 20]
    limits = httpx.Limits(max_keepalive_connections=0)
    with httpx.Client(timeout=90, trust_env=False, limits=limits) as http, ThreadPoolExecutor(40) as pool:
        assert {response.status_code for response in pool.map(http.post, requests)} == {200}
    assert balance(database) == len(requests)


@pytest.mark.portable
@pytest.mark.mutual_exclusion
@pytest.mark.parametrize(
    ("form", "mistakes", "expected"),
    [
        *(pytest.param(form, [], 2, id=form) for form in FORMS),
        pytest.param("late_commit", [], 1, id="late commit"),
        pytest.param("deposits", [(", populate_existing=True", "")], 1, id="row from before the lock"),
    ],
)
def test_a_deposit_that_arrives_before_the_write_of_another(own_server, database, form, mistakes, expected):
    async def main():
        async with worker(own_server) as one, worker(own_server, PATIENT, *mistakes) as other:
            first, resume = await post_until_write(one, form)
            second = other.post(form)
            await aeventually(lambda: second.done() or has_waiter(own_server), HANG_TIMEOUT)
            assert other.engine.pool.checkedout() == 0
            resume()
            assert [(await request).status_code for request in (first, second)] == [200, 200]

    asyncio.run(main())
    assert balance(database) == expected


@pytest.mark.parametrize("form", FORMS)
def test_a_snapshot_from_before_the_lock_is_not_used(own_server, database, form):
    from sqlalchemy import event

    async def main():
        async with worker(own_server, PATIENT) as module, worker(own_server) as other:
            # By default, sqlite3 begins a transaction only for a write, so reads have no snapshot.
            event.listen(module.engine.sync_engine, "begin", lambda each: each.exec_driver_sql("BEGIN"))
            async with Lock(other.redis, KEY):
                request = module.post(form)
                await aeventually(lambda: has_waiter(own_server), HANG_TIMEOUT)
                database.execute("UPDATE account SET balance = 10")
            assert (await request).status_code == 200

    asyncio.run(main())
    assert balance(database) == 11


@pytest.mark.parametrize("form", ["deposits", "lock_last", "refreshing"])
def test_409_when_busy_and_503_without_a_commit_after_a_loss_or_in_an_outage(own_server, database, form):
    locks = []

    def impatient_lock(*arguments, **options):
        locks.append(Lock(*arguments, **options | {"blocking_timeout": 0}))
        return locks[-1]

    async def main():
        async with worker(own_server) as module:
            module.Lock = impatient_lock
            request, resume = await post_until_write(module, form)
            assert (await module.post(form)).status_code == 409

            holders = Holders(module.redis)
            assert [await holders.release(held) async for held in holders.of(KEY)] == [True]
            await aeventually(lambda: not locks[0].is_locked())
            resume()
            assert (await request).status_code == 503

            own_server.stop()
            assert (await module.post(form)).status_code == 503

    asyncio.run(main())
    assert balance(database) == 0


@pytest.mark.parametrize(
    ("mistakes", "expected"),
    [
        pytest.param([], 0, id="as advised"),
        pytest.param([("await session.rollback()", "pass")], 1, id="no rollback"),
    ],
)
def test_a_commit_after_the_release_does_not_store_a_refused_deposit(
    own_server, database, mistakes, expected
):
    async def main():
        async with worker(own_server, *mistakes) as module:
            assert (await module.post("refused")).status_code == 400

    asyncio.run(main())
    assert balance(database) == expected


@pytest.mark.mutual_exclusion
@pytest.mark.parametrize(
    ("mistakes", "expected"),
    [
        pytest.param([], 10, id="as advised"),
        pytest.param([(', on_lost="cancel"', "")], 1, id="not cancelled"),
    ],
)
def test_a_decorated_deposit_does_not_overwrite_that_of_the_next_holder(
    own_server, database, mistakes, expected
):
    async def main():
        async with worker(own_server, *mistakes) as module, worker(own_server) as other:
            request, resume = await post_until_write(module, "decorated")
            await other.redis.delete(KEY)
            async with Lock(other.redis, KEY):
                database.execute("UPDATE account SET balance = 10")
            await aeventually(lambda: stats(module.redis)["lost"], HANG_TIMEOUT)
            resume()
            assert (await request).status_code == 503

    asyncio.run(main())
    assert balance(database) == expected
