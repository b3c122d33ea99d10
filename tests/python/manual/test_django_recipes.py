"""The Django application `shop` of the manual."""

import signal

import psutil
import pytest
import redis
from support import fixtures
from support.waiting import HANG_TIMEOUT, eventually

own_server, programs = fixtures.own_server, fixtures.programs

pytest.importorskip("django")

# The second location of the cache "locks" is a replica that does not exist, so no lock may go there.
SETTINGS = """
import os
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "urls"
SECRET_KEY = "test"
ALLOWED_HOSTS = ["testserver"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "ATOMIC_REQUESTS": True}}
LOCKS_URL = os.environ["REDIS_URL"].removesuffix("/0") + "/1"
BACKEND = "django.core.cache.backends.redis.RedisCache"
CACHES = {
    "default": {"BACKEND": BACKEND, "LOCATION": os.environ["REDIS_URL"]},
    "locks": {
        "BACKEND": BACKEND,
        "LOCATION": [LOCKS_URL, "unix://" + os.path.abspath("no-replica")],
        "KEY_PREFIX": "shop",
        "VERSION": 7,
        "OPTIONS": {"client_name": "from-options"},
    },
}
"""
URLS = """
from django.urls import path
from shop import payments, views
urlpatterns = [path("report", views.report), path("withdraw/<int:account_id>", payments.withdraw)]
"""
SETUP = """
import logging, os, sys, threading, django, redis
from concurrent.futures import ThreadPoolExecutor
os.environ["DJANGO_SETTINGS_MODULE"] = "project"
django.setup()
logging.getLogger("django.request").disabled = True
from django.test import Client
admin = redis.Redis.from_url(django.conf.settings.LOCKS_URL, decode_responses=True)

def in_new_thread(function):
    def run():
        try:
            return function()
        finally:
            django.db.connections.close_all()

    with ThreadPoolExecutor(1) as pool:
        return pool.submit(run).result()
"""


@pytest.fixture(autouse=True)
def _project(tmp_path):
    (tmp_path / "project.py").write_text(SETTINGS)
    (tmp_path / "urls.py").write_text(URLS)


def output_of(programs, source, *arguments):
    program = programs.python("-c", SETUP + source, *arguments)
    assert program.wait() == 0, program.output
    return program.lines


VIEW = """
from django.core.cache import caches
from shop import views
get = lambda: Client().get("/report").status_code

def while_locked():
    print(in_new_thread(get), admin.keys())
    caches["default"].clear()
    print(in_new_thread(get))

views.build_report = while_locked
print(get(), admin.keys())

views.build_report = lambda: None
before = admin.info()["total_connections_received"]
print({in_new_thread(get) for _ in range(20)}, admin.info()["total_connections_received"] - before)
"""


@pytest.mark.slow
def test_view_excludes_other_threads_over_one_connection(programs):
    assert output_of(programs, VIEW) == ["409 ['lock:report']", "409", "200 []", "{200} 0"]


CLASS_BASED = """
import asyncio, inspect, redis.asyncio, aioredlock_c.sync
from django.http import HttpResponse
from django.test import RequestFactory
from django.utils.decorators import method_decorator
from django.views import View

def plain(self, request, pk):
    return HttpResponse(admin.keys())

async def coroutine(self, request, pk):
    return plain(self, request, pk)

def outcome(decorator, method):
    async def finish(response):
        try:
            return await response
        finally:
            await asynchronous.connection_pool.disconnect()

    try:
        view = type("Pay", (View,), {"post": decorator(method)}).as_view()
        response = view(RequestFactory().post("/"), pk=7)
        return (asyncio.run(finish(response)) if inspect.isawaitable(response) else response).content.decode()
    except (TypeError, ValueError) as error:
        return "advice" if "put @locked on the method itself" in str(error) else error

asynchronous = redis.asyncio.Redis.from_url(django.conf.settings.LOCKS_URL)
for key in "order:{pk}", "order":
    for_threads, for_tasks = aioredlock_c.sync.locked(admin, key), aioredlock_c.locked(asynchronous, key)
    print(outcome(for_threads, plain), outcome(for_tasks, coroutine))
    pairs = (for_threads, plain), (for_tasks, coroutine), (for_threads, coroutine)
    print(*(outcome(method_decorator(decorator), method) for decorator, method in pairs))
"""


@pytest.mark.slow
def test_locked_goes_on_the_method_of_a_class_based_view(programs):
    assert output_of(programs, CLASS_BASED) == [
        "order:7 order:7",
        "advice advice advice",
        "order order",
        "order advice advice",
    ]


CACHE_CLIENT = """
from django.core.cache import caches
from aioredlock_c.sync import Lock, LockLostError
from shop import cache_client
logging.disable(logging.WARNING)  # another thread may log the loss

def new_connections(get_client):
    def use_lock():
        with Lock(get_client(), "lock:other"):
            pass

    before = admin.info()["total_connections_received"]
    for _ in range(5):
        in_new_thread(use_lock)
    return admin.info()["total_connections_received"] - before

with Lock(cache_client.redis, cache_client.lock_name("report")):
    print([client["name"] for client in admin.client_list() if client["name"]])
    caches["default"].clear()
    print(admin.keys())
print("one client:", new_connections(lambda: cache_client.redis))
print("a client per thread:", new_connections(lambda: caches["locks"]._cache.get_client(write=True)))
try:
    with Lock(cache_client.redis, "without-the-prefix"):
        caches["locks"].clear()
except LockLostError as error:
    print(error.reason)
"""


@pytest.mark.slow
def test_a_client_from_caches(programs):
    """It has the cache's options and primary. Only clearing a cache in the same database deletes its locks."""
    assert output_of(programs, CACHE_CLIENT) == [
        "['from-options']",
        "['shop:0:report']",
        "one client: 0",
        "a client per thread: 5",
        "deleted",
    ]


# Withdraws 30 of 100. Right after the release, the next holder of the lock reads the balance.
WITHDRAW = """
from aioredlock_c import watch_locks
from aioredlock_c.sync import Lock
from shop import locks, payments
from shop.models import Account
exec(sys.argv[1], vars(payments))
with django.db.connection.schema_editor() as editor:
    editor.create_model(Account)
Account.objects.create(pk=1, balance=100)

def read_balance():
    with Lock(locks.redis, "lock:account:1"):
        return Account.objects.get(pk=1).balance

def after_release(event):
    if event.outcome == "released" and threading.current_thread() is threading.main_thread():
        print("the next holder reads", in_new_thread(read_balance))

def lose_lock(**_):
    admin.delete("lock:account:1")
    assert not created[0].owned()

if "lose" in sys.argv:
    logging.disable(logging.WARNING)  # another thread logs the loss, at any point of the output
    created = []
    payments.Lock = lambda *args, **options: created.append(Lock(*args, **options)) or created[0]
    django.db.models.signals.post_save.connect(lose_lock)
if "pause" in sys.argv:
    import functools, signal
    logging.disable(logging.WARNING)
    payments.Lock = functools.partial(Lock, lease=4)
    django.db.models.signals.post_save.connect(lambda **_: os.kill(os.getpid(), signal.SIGSTOP), weak=False)
watch_locks(after_release)
try:
    Client().post("/withdraw/1", {"amount": 30})
except Exception as error:
    print(type(error).__name__)
print("committed", Account.objects.get(pk=1).balance)
"""
SWAPPED = ("with lock, transaction.atomic(durable=True):", "with transaction.atomic(durable=True), lock:")
ATOMIC_REQUEST = ("@transaction.non_atomic_requests", "")
NOT_DURABLE = ("durable=True", "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mistakes", "expected"),
    [
        ([], ["the next holder reads 70", "committed 70"]),
        ([SWAPPED], ["the next holder reads 100", "committed 70"]),
        ([ATOMIC_REQUEST, NOT_DURABLE], ["the next holder reads 100", "committed 70"]),
        ([ATOMIC_REQUEST], ["the next holder reads 100", "RuntimeError", "committed 100"]),
    ],
    ids=["recipe", "lock inside atomic", "ATOMIC_REQUESTS", "durable detects ATOMIC_REQUESTS"],
)
def test_the_next_holder_reads_stale_data_unless_the_lock_encloses_the_commit(programs, mistakes, expected):
    source = programs.source_of("shop/payments.py")
    for right, wrong in mistakes:
        assert right in source
        source = source.replace(right, wrong)
    assert output_of(programs, WITHDRAW, source) == expected


@pytest.mark.slow
def test_a_lost_lock_rolls_the_transaction_back(programs):
    assert output_of(programs, WITHDRAW, programs.source_of("shop/payments.py"), "lose") == [
        "LockLostError",
        "committed 100",
    ]


@pytest.mark.slow
@pytest.mark.portable
def test_a_pause_that_outlasts_the_lease_rolls_the_transaction_back(own_server, programs):
    program = programs.python("-c", SETUP + WITHDRAW, programs.source_of("shop/payments.py"), "pause")
    process = psutil.Process(program.process.pid)
    eventually(lambda: process.status() == psutil.STATUS_STOPPED, 90)
    with redis.Redis(*own_server.address, db=1) as admin:
        eventually(lambda: not admin.exists("lock:account:1"), HANG_TIMEOUT)
    process.send_signal(signal.SIGCONT)
    assert (program.wait(), program.lines) == (0, ["LockLostError", "committed 100"])


# Two requests withdraw 30 of 100. The first client disconnects while its thread is between the read and the write.
DISCONNECT = """
import asyncio, functools, redis.asyncio, aioredlock_c, urls
from django.core.asgi import get_asgi_application
from django.db import transaction
from shop import async_views, payments
from shop.models import Account
from support.waiting import HANG_TIMEOUT, aeventually
with django.db.connection.schema_editor() as editor:
    editor.create_model(Account)
Account.objects.create(pk=1, balance=100)
has_read, may_write, cancelled, finished = (threading.Event() for _ in range(4))

def pause_first_write(**_):
    if not has_read.is_set():
        has_read.set()
        may_write.wait()

def note_commit(**_):
    if may_write.is_set():
        transaction.on_commit(finished.set)

django.db.models.signals.pre_save.connect(pause_first_write)
django.db.models.signals.post_save.connect(note_commit)

async def with_asyncio_lock(request, account_id):
    async with aioredlock_c.Lock(client, "lock:account:1"):
        account = await Account.objects.aget(pk=account_id)
        account.balance -= 30
        await account.asave()
    return django.http.JsonResponse({})

client = redis.asyncio.Redis.from_url(django.conf.settings.LOCKS_URL)
view = async_views.withdraw if "recipe" in sys.argv else transaction.non_atomic_requests(with_asyncio_lock)

@functools.wraps(view)
async def observed(request):
    try:
        return await view(request, 1)
    except asyncio.CancelledError:
        cancelled.set()
        raise

urls.urlpatterns.append(django.urls.path("async", observed))
application = get_asgi_application()

def post():
    headers = [(b"content-type", b"application/x-www-form-urlencoded")]
    scope, messages = {"type": "http", "method": "POST", "path": "/async", "headers": headers}, asyncio.Queue()
    messages.put_nowait({"type": "http.request", "body": b"amount=30"})
    return asyncio.create_task(application(scope, messages.get, asyncio.Queue().put)), messages

async def main():
    try:
        first, messages = post()
        await aeventually(has_read.is_set, HANG_TIMEOUT)
        messages.put_nowait({"type": "http.disconnect"})
        await aeventually(cancelled.is_set, HANG_TIMEOUT)
        payments.redis = redis.Redis.from_url(django.conf.settings.LOCKS_URL)  # as on another worker
        second, _ = post()
        await aeventually(lambda: second.done() or admin.type("lock:account:1:arl-queue") == "list", HANG_TIMEOUT)
    finally:
        may_write.set()
    await asyncio.gather(first, second)
    await aeventually(finished.is_set, HANG_TIMEOUT)
    await client.aclose()

asyncio.run(main())
print(Account.objects.get(pk=1).balance, admin.exists("lock:account:1"))
"""


@pytest.mark.slow
@pytest.mark.portable
@pytest.mark.mutual_exclusion
@pytest.mark.parametrize(("view", "balance"), [("recipe", 40), ("asyncio lock", 70)])
def test_a_disconnect_loses_an_update_unless_the_thread_holds_the_lock(programs, view, balance):
    assert output_of(programs, DISCONNECT, view)[-1] == f"{balance} 0"
