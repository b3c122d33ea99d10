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

WAIT_SECONDS = Histogram("lock_wait_seconds", "Time spent waiting for a lock", ["key", "outcome"])
HOLD_SECONDS = Histogram("lock_hold_seconds", "Time for which a lock was held", ["key", "outcome"])


def observe(event: LockEvent) -> None:
    histogram = WAIT_SECONDS if event.phase == "wait" else HOLD_SECONDS
    # Each distinct key creates new time series, so keep IDs out of this label.
    histogram.labels(event.key, event.outcome).observe(event.seconds)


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
    async with Lock(redis, "report"):
        return "done"
