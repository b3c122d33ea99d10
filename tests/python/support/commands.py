"""Observe and disturb the commands of a lock, through a relay."""

import asyncio

from aioredlock_c import Relay
from aioredlock_c._primitives.read_write.scripts import DRAIN_READERS, UPDATE_READERS


def kind_of(command):
    """Return "DRAIN", the verb of the first request about a reader, or the command's name."""
    if command[1] == UPDATE_READERS.text:
        return command[5]
    return "DRAIN" if command[1] == DRAIN_READERS.text else command[0]


class Interceptor:
    """`before[kind]` and `after[kind]` are coroutine functions that run once, around the next such command."""

    def __init__(self, client):
        self.before, self.after, self.kinds = {}, {}, []
        self.relay = Relay(self._execute)
        self._client = client

    async def _execute(self, *command):
        kind = kind_of(command)
        self.kinds.append(kind)
        if kind in self.before:
            await self.before.pop(kind)()
        reply = await self._client.execute_command(*command)
        if kind in self.after:
            await self.after.pop(kind)()
        return reply

    def pause_before(self, kind):
        """Return two events: the command has arrived, and it may continue."""
        arrived, resume = asyncio.Event(), asyncio.Event()

        async def pause():
            arrived.set()
            await resume.wait()

        self.before[kind] = pause
        return arrived, resume
