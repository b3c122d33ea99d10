# mypy: disable-error-code="import-untyped, untyped-decorator"
"""A Celery task that never runs concurrently for the same shop."""

import os
import time

from celery import Celery, Task
from redis import Redis

from aioredlock_c.sync import Lock, LockNotAcquiredError

URL = os.environ.get("REDIS_URL", "redis://localhost")
app = Celery("celery_task", broker=URL)
redis = Redis.from_url(URL)


@app.task(
    bind=True, acks_late=True, reject_on_worker_lost=True, soft_time_limit=60, time_limit=90, max_retries=None
)
def import_orders(self: Task, shop: str) -> None:
    try:
        with Lock(redis, f"lock:import:{shop}", blocking_timeout=5) as lock:
            for page in range(5):
                time.sleep(0.1)  # fetch a page
                lock.ensure_held(2)  # raises unless 2 s of the lease are left
                print(f"{shop} page {page} written")
    except LockNotAcquiredError as error:
        raise self.retry(countdown=1, exc=error) from error  # frees the worker
