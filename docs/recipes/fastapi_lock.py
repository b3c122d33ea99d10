"""A FastAPI endpoint that builds one report at a time for each user, and five in all, across all replicas."""

import asyncio
import os

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from redis.asyncio import Redis
from redis.exceptions import RedisError

from aioredlock_c import LockNotAcquiredError, Semaphore, locked

redis = Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost"))
reports = Semaphore(redis, "lock:reports", 5, blocking_timeout=10)
app = FastAPI()


@app.post("/users/{user_id}/report")
@locked(redis, "lock:user:{user_id}", blocking=False, on_lost="cancel")
async def create_report(user_id: int) -> dict[str, str]:
    async with reports:
        await asyncio.sleep(1)  # the work
    return {"report": "done"}


@app.exception_handler(LockNotAcquiredError)
async def busy(request: Request, error: LockNotAcquiredError) -> JSONResponse:
    return JSONResponse({"detail": "busy; try again later"}, 409)


@app.exception_handler(RedisError)  # an outage, or LockLostError
async def unavailable(request: Request, error: RedisError) -> JSONResponse:
    return JSONResponse({"detail": "the request may not have been completed"}, 503)
