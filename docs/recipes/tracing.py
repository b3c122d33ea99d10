"""OpenTelemetry spans for each wait and hold, as children of the span that acquired the lock."""

import asyncio
import os
import time

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
from redis.asyncio import Redis

from aioredlock_c import Lock, LockEvent, watch_locks

provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter()))
tracer = provider.get_tracer("locks")


def record(event: LockEvent) -> None:
    end = time.time_ns()
    span = tracer.start_span(
        f"lock {event.phase}",
        start_time=end - int(event.seconds * 1e9),
        attributes={"lock.key": event.key, "lock.outcome": event.outcome},
    )
    if event.outcome not in ("acquired", "released"):
        span.set_status(trace.StatusCode.ERROR)
    span.end(end)


async def main() -> None:
    watch_locks(record)
    async with Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost")) as redis:
        with tracer.start_as_current_span("nightly job"):
            async with Lock(redis, "lock:nightly"):
                await asyncio.sleep(0.1)  # the work


asyncio.run(main())
