"""What a new connection is asked before it is used: can locks be renewed and released there, and may the server keep a
queue for them?"""

from __future__ import annotations

import asyncio
import re
import secrets
from typing import Any

from .._log import log, printable
from .._transport.base import Route
from .._transport.errors import forbids_scripts
from .._transport.resp import CAN_RENEW, Link, Refusal, ask

# All that the queue's script calls, in one script: wherever the connection breaks, nothing is left.
#     KEYS: an empty one beside the queue, a lock, its queue. ARGV: the connection's channel, NUMSUB, PUBLISH.
CAN_QUEUE = (
    CAN_RENEW
    + """local S, refusal = KEYS[1], 0
for _, command in ipairs({
  {'RPUSH', S, 'x'}, {'LRANGE', S, 0, 0}, {'LPOS', S, 'x'}, {'LREM', S, 1, 'x'}, {'LPOP', S},
  {'PUBSUB', ARGV[2], ARGV[1]}, {ARGV[3], ARGV[1], 'x'}
}) do
  local answer = redis.pcall(unpack(command))
  if type(answer) == 'table' and answer.err and refusal == 0 then refusal = answer end
end
redis.call('DEL', S)
return refusal"""
)
REFUSES_ALL = re.compile(
    r"\b(LOADING|BUSY|CLUSTERDOWN|MASTERDOWN|NOREPLICAS|MISCONF|READONLY|NOAUTH|ERR max number of clients)\b"
)
FOR_NOW = "OOM|MOVED|ASK|TRYAGAIN|CROSSSLOT"  # of a cluster: a slot moves, or no name of a queue is in that of the lock


async def can_queue(link: Link, route: Route, name: str, queue: bool) -> int | None:
    """Returns the number of the connection's channel. 0: it has none, and locks are polled for. None: so it is, but the
    question has cost the connection, as with proxies that hang up: the next one is not to be asked for a queue.

    name: of a lock there.
    queue: is it asked for a queue?

    Raises the server's error where it refuses every lock, or could take one and never let go.
    """
    name, number = route.probe(name)
    number = number or secrets.randbits(63) * 2 | 2
    shard, sharded = ("S", "SHARD") if route.is_cluster else ("", "")
    waiters, channel = queue_of(name, route.is_cluster), f"arl:{number:016x}"
    keys = f"{waiters}:{number:016x}", name, waiters
    commands: list[tuple[Any, ...]] = [("EVAL", CAN_RENEW, 1, keys[0])]
    if queue:  # with RESP3 a connection that is subscribed takes other commands, too
        words = channel, f"{sharded}NUMSUB", f"{shard}PUBLISH"
        commands = [("EVAL", CAN_QUEUE, 3, *keys, *words), ("HELLO", 3), (f"{shard}SUBSCRIBE", channel)]
    answers = await ask(link, commands, route.reply_timeout)
    refusals = [route.readable(each) if isinstance(each, Refusal) else "" for each in answers]
    end = type(answers[-1])
    answers.clear()  # they may repeat a password, and tools that report errors show local variables
    if (found := REFUSES_ALL.search(refusals[0])) or forbids_scripts(refusals[0]):
        raise route.server_error(refusals[0][found.start() if found else 0 :])
    if issubclass(end, asyncio.TimeoutError):
        raise route.errors.TimeoutError("Timeout reading from the server")
    if issubclass(end, Exception):
        if queue:
            return None
        raise route.errors.ConnectionError("Connection closed by server.")
    if re.match(FOR_NOW if route.is_cluster else "OOM", refusals[0]):
        refusals[0] = ""
    if any(refusals):
        log.info("no queue on the server, locks are polled for: %s", printable(max(refusals)))
        return None if queue and refusals[1] else 0
    return number if queue else 0


def queue_of(name: str, cluster: bool) -> str:
    """The key of a lock's queue, as src/resp/format.c has it."""
    if not cluster or re.match(r"[^{]*\{[^}]+\}", name):
        return f"{name}:arl-queue"
    return name if "}" in name else f"{{{name}}}:arl-queue"
