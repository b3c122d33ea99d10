"""Prometheus metrics: histograms of wait and hold times, and the counters to alert on."""

import os
from collections.abc import Iterator

from fastapi import FastAPI
from prometheus_client import Histogram, Metric, make_asgi_app
from prometheus_client.core import REGISTRY, CounterMetricFamily, GaugeMetricFamily
from redis.asyncio import Redis

from aioredlock_c import Lock, LockEvent, stats, watch_locks

redis = Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost"))
app = FastAPI()
app.mount("/metrics", make_asgi_app())

KINDS = ("lock:report", "lock:user", "lock:order")  # the prefixes of your lock names
WAIT_SECONDS = Histogram("lock_wait_seconds", "Time spent waiting for a lock", ["kind", "outcome"])
HOLD_SECONDS = Histogram("lock_hold_seconds", "Time for which a lock was held", ["kind", "outcome"])


def observe(event: LockEvent) -> None:
    histogram = WAIT_SECONDS if event.phase == "wait" else HOLD_SECONDS
    kind = next((prefix for prefix in KINDS if event.key.startswith(prefix)), "other")
    histogram.labels(kind, event.outcome).observe(event.seconds)


class LockCollector:
    """Export stats() on each scrape."""

    def collect(self) -> Iterator[Metric]:
        values = stats(redis)
        for name in ("lost", "standby_renewals", "reconnects", "given_up", "acquired"):
            yield CounterMetricFamily(f"locks_{name}", "See aioredlock_c.stats()", values[name])
        for gauge in ("waiting_now", "held_now"):
            yield GaugeMetricFamily(f"locks_{gauge}", "See aioredlock_c.stats()", values[gauge])


stop_watching = watch_locks(observe)
REGISTRY.register(LockCollector())


@app.post("/report")
async def report() -> str:
    async with Lock(redis, "lock:report"):
        return "done"
