"""Earlier releases: builds from the git history, and a model of 0649f82 that needs no history."""

from __future__ import annotations

import os
import secrets
import shlex
import shutil
import subprocess
import sysconfig
import uuid
from pathlib import Path
from types import TracebackType

import pytest
import redis.asyncio

ROOT = Path(__file__).resolve().parents[3]
# Each one changed what is stored on the server, or is one of the latest releases. The newest is last.
RELEASES = (
    "76dfc63",  # a UUID, polled
    "0649f82",  # the queue
    "64fe28e",  # the waiters' heartbeat
    "e96af71",  # tokens with process and time
    "6e18bed",  # permit and fence keys
    "4da7380",  # read-write locks, and the board of a large semaphore
    "ac6de78",  # at_least, and the second format of the term
    "d0a662c",  # version 0.5
    "a0b2fe4",  # version 0.6
    "aa1dc73",  # version 0.7
    "0a6efc1",  # version 0.8.0
    "e0c0511",  # version 0.8.1
    "32fa1bb",  # version 0.8.2
    "db8192f",  # version 0.8.3
    "d839bd8",  # version 0.8.4
    "c9ffd75",  # version 0.8.5
    "4382a17",  # version 0.9.0
    "5d34042",  # version 0.10.0
    "a535bbd",  # version 0.10.1
)
# The lock types of the releases from which a rolling upgrade is tested by default: 0.2, and each one from 0.3 on.
EXPORTS = {"6e18bed": ("Lock", "Redisson", "Semaphore")} | dict.fromkeys(
    RELEASES[RELEASES.index("4da7380") :],
    ("Lock", "Redisson", "Semaphore", "RLock", "MultiLock", "ReadWriteLock", "locked"),
)


def selected_releases() -> tuple[str, ...]:
    """Return those of EXPORTS, or all with AIOREDLOCK_TEST_RELEASES=all: each takes seconds to compile."""
    return RELEASES if os.environ.get("AIOREDLOCK_TEST_RELEASES") == "all" else tuple(EXPORTS)


def build_release(commit: str, folder: Path) -> None:
    """Make the package of `commit` importable from `folder`. Skip the test if the history is missing."""
    git = ["git", f"--git-dir={ROOT / '.git'}"]
    if (
        not shutil.which("git")
        or subprocess.run([*git, "cat-file", "-e", commit], capture_output=True).returncode
    ):
        pytest.skip(f"the comparison with release {commit} was skipped: it needs the git history")
    archive = subprocess.check_output([*git, "archive", commit, "aioredlock_c", "src"])
    subprocess.run(["tar", "-xf", "-"], input=archive, cwd=folder, check=True)
    # Not with its setup.py, which may download hiredis.
    hiredis = [
        ROOT / f"vendor/hiredis/{name}.c" for name in ("alloc", "async", "hiredis", "net", "read", "sds")
    ]
    compiler = [*shlex.split(sysconfig.get_config_var("LDSHARED")), "-O0", "-w", "-fPIC", "-pthread"]
    includes = [f"-I{path}" for path in ("src", ROOT / "vendor", sysconfig.get_path("include"))]
    sources = [*folder.glob("src/*/*.c"), *hiredis]
    subprocess.run([*compiler, *includes, *sources, "-o", "aioredlock_c/_core.so"], cwd=folder, check=True)


# The queue script of 0649f82.
SCRIPT = """\
local K, Q, verb, me, ttl = KEYS[1], KEYS[2], ARGV[1], ARGV[2], ARGV[4]
local PUBLISH, NUMSUB, most = 'PUBLISH', 'NUMSUB', 1e9
if ARGV[5] then PUBLISH, NUMSUB, most = 'SPUBLISH', 'SHARDNUMSUB', 1000 end
local holder = redis.call('GET', K)
local was = (verb ~= 'LEAVE' or holder == me) and 1 or holder and 2 or 3
if holder == me then
  if verb ~= 'LEAVE' then
    redis.call('PEXPIRE', K, math.max(redis.call('PTTL', K), tonumber(ttl)))
    return 0
  end
elseif holder and string.sub(holder, 14, 15) ~= '-8' then
  local waiting = redis.pcall('LRANGE', Q, 0, 99)
  for _, entry in ipairs(waiting) do
    redis.pcall(PUBLISH, 'arl:' .. (string.match(entry, '%S+') or ''), '- ' .. K)
  end
  if not waiting.err or redis.pcall('GET', Q) == 'poll' then
    redis.call('SET', Q, 'poll', 'PX', 10000)
  end
  return -was
else
  local entry = ARGV[3] .. ' ' .. me .. ' ' .. ttl
  if verb == 'LEAVE' then
    redis.pcall('LREM', Q, 1, entry)
  elseif type(redis.pcall(verb == 'JOIN' and 'RPUSH' or 'LPOS', Q, entry)) ~= 'number' then
    return holder and -1 or -2
  else
    redis.call('PEXPIRE', Q, 86400000)
  end
  if holder then
    local left = math.min(redis.call('PTTL', K), most)
    return verb == 'LEAVE' and was or left < 0 and tonumber(ttl) or left + 1
  end
end
for _ = 1, 1000 do
  local entry = redis.pcall('LPOP', Q)
  if type(entry) ~= 'string' then
    redis.call('DEL', K)
    return entry and -was or was
  end
  local id, value, ms = string.match(entry, '^(%S+) (%S+) (%d+)$')
  if id and redis.call('PUBSUB', NUMSUB, 'arl:' .. id)[2] > 0 then
    redis.call('SET', K, value, 'PX', ms)
    redis.call(PUBLISH, 'arl:' .. id, value .. ' ' .. K)
    return verb == 'LEAVE' and was or tonumber(ms)
  end
end
return verb == 'LEAVE' and 0 or 1
"""


class ReleasedLock:
    """A lock of 0649f82 as the server sees it: it queues, has no heartbeat, and has an odd connection ID."""

    def __init__(self, client: redis.asyncio.Redis, key: str) -> None:
        self._client, self._name = client, f"redisson:{key}"
        token = str(uuid.uuid4())
        self._token = f"{token[:14]}8{token[15:]}"
        self._id = f"{secrets.token_hex(8)[:15]}{secrets.choice('13579bdf')}"

    async def _ask(self, verb: str) -> int:
        queue = f"{self._name}:arl-queue"
        answer = await self._client.eval(SCRIPT, 2, self._name, queue, verb, self._token, self._id, 10_000)
        return int(answer)

    async def __aenter__(self) -> ReleasedLock:
        if await self._client.set(self._name, self._token, nx=True, px=10_000):
            return self
        async with self._client.pubsub(ignore_subscribe_messages=True) as pushes:
            await pushes.subscribe(f"arl:{self._id}")
            left = await self._ask("JOIN")
            while left > 0:
                push = await pushes.get_message(timeout=min(left / 1000, 5))
                if push is not None and push["data"] == f"{self._token} {self._name}".encode():
                    break
                left = await self._ask("STAY")
        assert left >= 0, "its place in the queue is lost"
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert await self._ask("LEAVE") == 1, "the lock was lost"
