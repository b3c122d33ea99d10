# mypy: disable-error-code="import-untyped, untyped-decorator"
"""A Celery task that runs at most twice at a time for each customer, and does not wait in a worker."""

import os
import time

from celery import Celery
from redis import Redis

from aioredlock_c.sync import LockNotAcquiredError, locked

URL = os.environ.get("REDIS_URL", "redis://localhost")
app = Celery("celery_limit", broker=URL)
redis = Redis.from_url(URL)


@app.task(autoretry_for=(LockNotAcquiredError,), default_retry_delay=1, max_retries=None)
@locked(redis, "lock:export:{customer}", limit=2, blocking=False)
def export(customer: str) -> None:
    time.sleep(0.1)  # build the file
    print(f"exported {customer}")
